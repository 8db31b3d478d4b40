-- Schedules the next count in ?1 milliseconds.
UPDATE job_lock SET next_time = {{now}} + ?1 WHERE id = 1
