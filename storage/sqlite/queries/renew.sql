-- Renews a lease so that it ends ?4 milliseconds from now (R1, R4). If ?4 is 0, the previous lease
-- duration is used, capped at ?5. Changes no indexed column.
-- Index: primary key.
UPDATE message
SET lease_end = {{now}} + CASE WHEN ?4 > 0 THEN ?4 ELSE min(lease, ?5) END,
    lease = CASE WHEN ?4 > 0 THEN ?4 ELSE min(lease, ?5) END
WHERE {{matches_ref}}
  AND state = 1
  AND token = ?3
  AND lease_end > {{now}}
RETURNING lease_end, cancel_requested
