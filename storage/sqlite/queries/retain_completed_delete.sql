-- Deletes the completed messages among ?1 that are past their queue's current retention.
-- Indexes: primary keys.
DELETE FROM completed
WHERE id IN (SELECT value FROM json_each(?1))
  AND finish_time <= {{now}} - (SELECT q.completed_retention FROM queue AS q WHERE q.queue_id = completed.queue_id)
RETURNING queue_id, 2 * id + (ordering_key <> ''), idempotency_key
