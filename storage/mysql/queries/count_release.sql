-- Releases a replica's lease on the job that counts messages for queue statistics. The next count
-- may start in :pause_us microseconds.
-- Index: primary key.
UPDATE job_lock
SET holder = NULL, held_until = {{now}}, next_time = {{now}} + INTERVAL :pause_us MICROSECOND
WHERE id = 1 AND holder = :holder
