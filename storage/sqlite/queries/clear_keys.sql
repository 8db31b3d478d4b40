-- Removes a batch of a deleted queue's rows from the idempotency_key table.
-- Index: primary key.
DELETE FROM idempotency_key WHERE (queue_id, name) IN (SELECT queue_id, name FROM idempotency_key WHERE queue_id = :queue_id LIMIT :limit)
