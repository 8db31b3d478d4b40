-- Counts newly leased messages toward max_in_flight by assigning them the claim_slot rows of leases
-- that have ended (L1). The caller has locked the queue's claim_limit row.
-- Index: primary key.
UPDATE JSON_TABLE(:list, '$[*]' COLUMNS (slot INT PATH '$[0]', id BIGINT PATH '$[1]')) AS j
STRAIGHT_JOIN claim_slot AS s FORCE INDEX (PRIMARY) ON s.queue_id = :queue_id AND s.slot = j.slot
SET s.id = j.id
