-- Returns up to ?1 completed messages that are past retention.
-- Index: completed_finish.
SELECT c.id, c.payload_bytes
FROM queue AS q
CROSS JOIN completed AS c
WHERE c.queue_id = q.queue_id
  AND c.finish_time <= {{now}} - q.completed_retention
LIMIT ?1
