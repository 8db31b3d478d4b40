-- Schedules the next recount of the queue statistics for ?1 milliseconds from now.
UPDATE job_lock SET next_time = {{now}} + ?1 WHERE id = 1
