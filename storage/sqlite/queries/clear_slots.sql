-- Removes a batch of a deleted queue's rows from the claim_slot table.
-- Index: primary key.
DELETE FROM claim_slot WHERE (queue_id, id) IN (SELECT queue_id, id FROM claim_slot WHERE queue_id = :queue_id LIMIT :limit)
