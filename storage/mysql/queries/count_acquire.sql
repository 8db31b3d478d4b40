-- Acquires or renews a lease that makes replica :holder the only one that counts messages for queue
-- statistics. Changes no row if it is too early for the next count or another replica holds the
-- lease.
-- Index: primary key.
UPDATE job_lock
SET holder = :holder, held_until = {{now}} + INTERVAL 6 SECOND
WHERE id = 1 AND next_time <= {{now}}
    AND (holder IS NULL OR holder = :holder OR held_until <= {{now}})
