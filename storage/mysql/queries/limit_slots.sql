-- Returns the slots of a queue. held is 2 if the message is leased or settling, 1 if its lease
-- appears expired and otherwise 0. The caller has locked the limit row.
-- Indexes: primary keys.
SELECT s.slot, s.id,
    CASE m.state WHEN 3 THEN 2 WHEN 1 THEN CASE WHEN m.lease_end > {{now}} THEN 2 ELSE 1 END ELSE 0 END AS held,
    CASE m.state WHEN 1 THEN m.lease_end END AS lease_end
FROM claim_slot AS s FORCE INDEX (PRIMARY) LEFT JOIN message AS m FORCE INDEX (PRIMARY) ON m.id = s.id
WHERE s.queue_id = :queue_id
