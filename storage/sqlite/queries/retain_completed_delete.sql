-- Deletes the completed messages among ?1 that are past their queue's current retention.
-- Indexes: primary keys.
DELETE FROM completed
WHERE position IN (SELECT value FROM json_each(?1))
  AND finish_time <= {{now}} - (SELECT q.completed_retention FROM queue AS q WHERE q.id = completed.queue_id)
RETURNING queue_id, position, idempotency_key
