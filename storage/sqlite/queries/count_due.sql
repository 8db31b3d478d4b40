-- Whether it is time to count.
SELECT next_time <= {{now}} FROM job_lock WHERE id = 1
