-- Returns the position and content hash stored for an idempotency key.
-- Index: primary key.
SELECT position, content_hash FROM idempotency_key WHERE queue_id = ?1 AND name = ?2
