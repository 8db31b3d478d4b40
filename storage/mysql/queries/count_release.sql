-- Releases the job lease that count_acquire.sql acquired. The next count may start in :pause_us
-- microseconds.
-- Index: primary key.
UPDATE job_lock
SET holder = NULL, held_until = {{now}}, next_time = {{now}} + INTERVAL :pause_us MICROSECOND
WHERE id = 1 AND holder = :holder
