-- Returns the values that decide the outcome of a revocation, or no row if the message has no live
-- lease. The caller holds the write lock.
-- Index: primary key.
SELECT token, worker_id, cancel_requested, coalesce(expire_time <= {{now}}, 0), attempt, max_attempts
FROM message
WHERE position = ?2 AND queue_id = ?1
  AND state = 1
  AND lease_end > {{now}}
