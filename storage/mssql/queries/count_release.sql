-- Releases a replica's lease on the job that counts messages for queue statistics. The next count
-- may start in @pause_us microseconds.
-- Index: primary key.
UPDATE queuebox.job_lock
SET holder = NULL, held_until = {{now}}, next_time = DATEADD(microsecond, CAST(@pause_us % 1000000 AS int), DATEADD(second, CAST(@pause_us / 1000000 AS int), {{now}}))
WHERE id = 1 AND holder = @holder;
SELECT @@ROWCOUNT AS changed;
