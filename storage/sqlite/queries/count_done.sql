-- The next count may begin after ?1 milliseconds.
UPDATE job_lock SET next_time = {{now}} + ?1 WHERE id = 1
