-- Returns a queue's rate limit state and the number of messages that count toward max_in_flight
-- (L1, L2). A message counts if it has a settlement mark or its lease is unexpired at :now. Returns
-- no row if the queue has never set max_in_flight or max_claims_per_second. Takes no locks.
-- Indexes: primary keys.
SELECT l.rate, l.full_ns, (
    SELECT COUNT(*) FROM claim_slot AS s STRAIGHT_JOIN message AS m ON m.id = s.id
    WHERE s.queue_id = l.queue_id AND m.queue_id = s.queue_id AND (m.state = 3 OR (m.state = 1 AND m.lease_end > :now)))
FROM claim_limit AS l WHERE l.queue_id = :queue_id
