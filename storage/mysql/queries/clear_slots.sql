-- Removes a batch of a deleted queue's rows from the claim_slot table.
-- Index: primary key.
DELETE t FROM (SELECT queue_id, slot FROM claim_slot FORCE INDEX (PRIMARY) WHERE queue_id = :queue_id LIMIT :limit) AS j
STRAIGHT_JOIN claim_slot AS t FORCE INDEX (PRIMARY) ON t.queue_id = j.queue_id AND t.slot = j.slot
