-- Renews a claim for ?4 milliseconds from now (R1, R4). A length of 0 reuses the previous one,
-- capped at ?5. Changes no indexed column.
-- Index: primary key.
UPDATE message
SET lease_end = {{now}} + CASE WHEN ?4 > 0 THEN ?4 ELSE min(lease, ?5) END,
    lease = CASE WHEN ?4 > 0 THEN ?4 ELSE min(lease, ?5) END
WHERE {{matches_ref}}
  AND state = 1
  AND token = ?3
  AND lease_end > {{now}}
RETURNING lease_end, cancel_requested
