-- Returns the first message of queue ?1 with priority ?2 and a ready time before ?3 that is
-- claimable at time ?4 (W7). The cost grows with the number of rows before that message.
-- Index: message_ready.
SELECT ready_time, 2 * id + (key_id IS NOT NULL)
FROM message
WHERE queue_id = ?1 AND stage = 0 AND priority = ?2 AND ready_time < ?3
  AND CASE state WHEN 0 THEN 1
                 WHEN 1 THEN lease_end <= ?4
                 ELSE 0 END
  AND (max_attempts = 0 OR attempt < max_attempts)
  AND NOT cancel_requested
  AND (expire_time IS NULL OR expire_time > ?4)
ORDER BY ready_time, id
LIMIT 1
