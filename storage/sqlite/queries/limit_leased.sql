-- Returns the number of leased or settling messages in queue ?1 and the earliest lease end (L1).
-- Indexes: primary keys.
SELECT count(*), min(CASE m.state WHEN 1 THEN m.lease_end END)
FROM claim_slot AS s CROSS JOIN message AS m ON m.id = s.id
WHERE s.queue_id = ?1
  AND CASE m.state WHEN 1 THEN m.lease_end > {{now}}
                   WHEN 3 THEN 1
                   ELSE 0 END
