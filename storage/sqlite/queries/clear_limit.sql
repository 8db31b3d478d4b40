-- Removes a deleted queue's row from the claim_limit table.
-- Index: primary key.
DELETE FROM claim_limit WHERE queue_id = :queue_id
