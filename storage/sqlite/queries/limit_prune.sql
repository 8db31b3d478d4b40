-- Deletes the claim_slot rows of messages that no longer count toward max_in_flight, because they
-- have neither an unexpired lease nor a settlement mark.
-- Indexes: primary keys.
DELETE FROM claim_slot
WHERE queue_id = ?1
  AND NOT EXISTS (
    SELECT 1 FROM message AS m
    WHERE m.id = claim_slot.id
      AND CASE m.state WHEN 1 THEN m.lease_end > {{now}}
                       WHEN 3 THEN 1
                       ELSE 0 END)
