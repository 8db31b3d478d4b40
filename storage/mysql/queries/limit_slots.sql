-- Returns a queue's claim_slot rows, each of which tracks one lease for the max_in_flight limit.
-- The held column is 2 if the slot's message is leased or has a settlement mark, 1 if its lease
-- appears to have expired, and 0 if the slot is free. The caller has locked the queue's claim_limit
-- row.
-- Indexes: primary keys.
SELECT s.slot, s.id,
    CASE m.state WHEN 3 THEN 2 WHEN 1 THEN CASE WHEN m.lease_end > {{now}} THEN 2 ELSE 1 END ELSE 0 END AS held,
    CASE m.state WHEN 1 THEN m.lease_end END AS lease_end
FROM claim_slot AS s FORCE INDEX (PRIMARY) LEFT JOIN message AS m FORCE INDEX (PRIMARY) ON m.id = s.id
WHERE s.queue_id = :queue_id
