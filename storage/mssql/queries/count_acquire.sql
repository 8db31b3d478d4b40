-- Acquires or renews the counting lease for @holder. Changes no row if no count is due or another
-- replica holds the lease.
-- Index: primary key.
UPDATE queuebox.job_lock
SET holder = @holder, held_until = DATEADD(second, 6, {{now}})
WHERE id = 1 AND next_time <= {{now}}
    AND (holder IS NULL OR holder = @holder OR held_until <= {{now}});
SELECT @@ROWCOUNT AS changed;
