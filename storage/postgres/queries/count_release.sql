-- Releases the lease that replica $1 holds on the job that counts messages. The next count may
-- start in $2 microseconds.
-- Index: job_lock_pkey.
UPDATE queuebox.job_lock t
SET holder = NULL, held_until = clock_timestamp(), next_time = clock_timestamp() + $2::bigint * interval '1 microsecond'
WHERE t.id = 1 AND t.holder = $1::uuid
