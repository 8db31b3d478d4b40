-- Removes a batch of a deleted queue's rows from the idempotency_key table.
-- Index: primary key.
DELETE t FROM (SELECT queue_id, name FROM idempotency_key FORCE INDEX (PRIMARY) WHERE queue_id = :queue_id LIMIT :limit) AS j
STRAIGHT_JOIN idempotency_key AS t FORCE INDEX (PRIMARY) ON t.queue_id = j.queue_id AND t.name = j.name
