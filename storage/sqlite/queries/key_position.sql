-- Returns the position of the message with the given idempotency key.
-- Index: primary key.
SELECT position FROM idempotency_key WHERE queue_id = :queue_id AND name = :name
