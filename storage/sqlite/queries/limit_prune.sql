-- Deletes the slots of messages that are no longer leased or settling.
-- Indexes: primary keys.
DELETE FROM claim_slot
WHERE queue_id = ?1
  AND NOT EXISTS (
    SELECT 1 FROM message AS m
    WHERE m.id = claim_slot.id
      AND CASE m.state WHEN 1 THEN m.lease_end > {{now}}
                       WHEN 3 THEN 1
                       ELSE 0 END)
