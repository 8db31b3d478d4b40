-- Waits up to lock_timeout for the row lock of a message; the caller releases it at once. A
-- transaction must not wait while holding an ordering key lock, so callers run this before locking
-- the key.
-- Index: message_pkey.
SELECT 1 FROM queuebox.message m WHERE m.queue_id = $1::bigint AND m.position = $2::bigint FOR UPDATE
