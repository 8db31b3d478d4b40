-- Returns the message fields and the queue's retry policy, which decide the outcome of a retry or
-- release. Returns no row if the claim with token ?3 is no longer held. The caller holds the write
-- lock.
SELECT m.cancel_requested, coalesce(m.expire_time <= {{now}}, 0),
       m.attempt, m.max_attempts, q.retry_min, q.retry_max, q.retry_multiplier, q.retry_jitter, m.key_id
FROM message AS m CROSS JOIN queue AS q ON q.queue_id = m.queue_id
WHERE m.id = ?2 >> 1 AND (m.key_id IS NOT NULL) = ?2 & 1 AND m.queue_id = ?1
  AND m.state = 1
  AND m.token = ?3
  AND m.lease_end > {{now}}
