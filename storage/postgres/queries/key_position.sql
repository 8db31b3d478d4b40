-- Returns the position of the message with the given idempotency key.
-- Index: idempotency_key_pkey.
SELECT k.position FROM queuebox.idempotency_key k WHERE k.queue_id = $1::bigint AND k.key = $2::text COLLATE "C"
