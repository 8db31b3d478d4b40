-- Counts the claimable messages of queue ?1, up to 10,001, that precede a message with priority ?2,
-- ready time ?3 and position ?4. Delayed messages that are due at time ?5 are included.
-- Indexes: message_ready, message_delayed.
SELECT count(*) FROM (
SELECT 1 FROM message
WHERE queue_id = ?1 AND stage = 0 AND priority > ?2 AND ready_time <= ?5
  AND CASE state WHEN 0 THEN 1
                 WHEN 1 THEN lease_end <= ?5
                 ELSE 0 END
  AND (max_attempts = 0 OR attempt < max_attempts)
  AND NOT cancel_requested
  AND (expire_time IS NULL OR expire_time > ?5)
UNION ALL
SELECT 1 FROM message
WHERE queue_id = ?1 AND stage = 0 AND priority = ?2 AND ready_time <= ?3 AND (ready_time < ?3 OR position < ?4)
  AND CASE state WHEN 0 THEN 1
                 WHEN 1 THEN lease_end <= ?5
                 ELSE 0 END
  AND (max_attempts = 0 OR attempt < max_attempts)
  AND NOT cancel_requested
  AND (expire_time IS NULL OR expire_time > ?5)
UNION ALL
SELECT 1 FROM message
WHERE queue_id = ?1 AND stage = 1 AND ready_time <= ?5
  AND (priority > ?2 OR priority = ?2 AND (ready_time < ?3 OR ready_time = ?3 AND position < ?4))
  AND CASE state WHEN 0 THEN 1
                 WHEN 1 THEN lease_end <= ?5
                 ELSE 0 END
  AND (max_attempts = 0 OR attempt < max_attempts)
  AND NOT cancel_requested
  AND (expire_time IS NULL OR expire_time > ?5)
LIMIT 10001)
