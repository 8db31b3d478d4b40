-- Counts the claimable messages that precede the given one in claim order, up to 10,001. Delayed
-- messages that are due at :now are included.
-- Indexes: message_ready, message_delayed.
SELECT count(*) FROM (
SELECT 1 FROM message
WHERE queue_id = :queue_id AND stage = 0 AND priority > -:neg_priority AND ready_time <= :now
  AND CASE state WHEN 0 THEN 1
                 WHEN 1 THEN lease_end <= :now
                 ELSE 0 END
  AND (max_attempts = 0 OR attempt < max_attempts)
  AND NOT cancel_requested
  AND (expire_time IS NULL OR expire_time > :now)
UNION ALL
SELECT 1 FROM message
WHERE queue_id = :queue_id AND stage = 0 AND priority = -:neg_priority AND ready_time <= :ready_time AND (ready_time < :ready_time OR id < :id)
  AND CASE state WHEN 0 THEN 1
                 WHEN 1 THEN lease_end <= :now
                 ELSE 0 END
  AND (max_attempts = 0 OR attempt < max_attempts)
  AND NOT cancel_requested
  AND (expire_time IS NULL OR expire_time > :now)
UNION ALL
SELECT 1 FROM message
WHERE queue_id = :queue_id AND stage = 1 AND ready_time <= :now
  AND (priority > -:neg_priority OR priority = -:neg_priority AND (ready_time < :ready_time OR ready_time = :ready_time AND id < :id))
  AND CASE state WHEN 0 THEN 1
                 WHEN 1 THEN lease_end <= :now
                 ELSE 0 END
  AND (max_attempts = 0 OR attempt < max_attempts)
  AND NOT cancel_requested
  AND (expire_time IS NULL OR expire_time > :now)
LIMIT 10001)
