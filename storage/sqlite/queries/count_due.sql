-- Reports whether it is time to recount the queue statistics.
SELECT next_time <= {{now}} FROM job_lock WHERE id = 1
