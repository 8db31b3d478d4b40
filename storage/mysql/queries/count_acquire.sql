-- Acquires or renews the counting lease for :holder. Changes no row if no count is due or another
-- replica holds the lease.
-- Index: primary key.
UPDATE job_lock
SET holder = :holder, held_until = {{now}} + INTERVAL 6 SECOND
WHERE id = 1 AND next_time <= {{now}}
    AND (holder IS NULL OR holder = :holder OR held_until <= {{now}})
