-- Deletes the oldest cancelled messages of queue ?1 that are past retention, up to ?2 rows and
-- about ?3 payload bytes.
-- Index: dead_finish.
DELETE FROM dead
WHERE id IN (
    SELECT id FROM (
        SELECT id, sum(payload_bytes) OVER (ROWS UNBOUNDED PRECEDING) - payload_bytes AS bytes_before
        FROM (
            SELECT m.id, m.payload_bytes FROM dead AS m
            WHERE m.queue_id = ?1 AND m.state = 5
              AND m.finish_time <= {{now}} - (SELECT q.completed_retention FROM queue AS q WHERE q.queue_id = ?1)
            ORDER BY m.finish_time LIMIT ?2))
    WHERE bytes_before < ?3)
RETURNING 2 * id + (ordering_key <> ''), idempotency_key, payload_bytes
