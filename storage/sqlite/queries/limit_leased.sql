-- Returns the number of messages that count toward the in-flight limit of queue ?1, and the
-- earliest time at which one of their leases expires (L1). A message counts if it has an unexpired
-- lease or a settlement mark.
-- Indexes: primary keys.
SELECT count(*), min(CASE m.state WHEN 1 THEN m.lease_end END)
FROM claim_slot AS s CROSS JOIN message AS m ON m.id = s.id
WHERE s.queue_id = ?1
  AND CASE m.state WHEN 1 THEN m.lease_end > {{now}}
                   WHEN 3 THEN 1
                   ELSE 0 END
