-- Releases the job lease that count_acquire.sql acquired. The next count may start in @pause_us
-- microseconds.
-- Index: primary key.
UPDATE queuebox.job_lock
SET holder = NULL, held_until = {{now}}, next_time = DATEADD(microsecond, CAST(@pause_us % 1000000 AS int), DATEADD(second, CAST(@pause_us / 1000000 AS int), {{now}}))
WHERE id = 1 AND holder = @holder;
SELECT @@ROWCOUNT AS changed;
