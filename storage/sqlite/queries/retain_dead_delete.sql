-- Deletes the dead and cancelled messages among ?1 that are past their queue's current retention. A
-- dead retention of 0 keeps dead messages forever.
-- Indexes: primary keys.
DELETE FROM dead
WHERE id IN (SELECT value FROM json_each(?1))
  AND finish_time <= {{now}} - (
      SELECT CASE WHEN dead.state = 5 THEN q.completed_retention ELSE nullif(q.dead_retention, 0) END
      FROM queue AS q WHERE q.queue_id = dead.queue_id)
RETURNING queue_id, 2 * id + (ordering_key <> ''), idempotency_key
