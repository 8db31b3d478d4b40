-- Reports whether a count is due.
SELECT next_time <= {{now}} FROM job_lock WHERE id = 1
