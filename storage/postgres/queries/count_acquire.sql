-- Acquires or renews, for replica $1, the lease on the job that counts messages. Returns no row if
-- it is too early for the next count or another replica holds the lease.
-- Index: job_lock_pkey.
UPDATE queuebox.job_lock t
SET holder = $1::uuid, held_until = clock_timestamp() + interval '6 seconds'
WHERE t.id = 1 AND t.next_time <= clock_timestamp()
  AND (t.holder IS NULL OR t.holder = $1::uuid OR t.held_until <= clock_timestamp())
RETURNING t.id
