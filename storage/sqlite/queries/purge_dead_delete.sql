-- Deletes the dead and cancelled messages ?1, which the caller selected under the write lock.
-- Index: primary key.
DELETE FROM dead WHERE position IN (SELECT value FROM json_each(?1))
RETURNING queue_id, position, idempotency_key
