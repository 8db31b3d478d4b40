-- Renews a lease so that it ends ?4 milliseconds from now (R1, R4). If ?4 is 0, the previous lease
-- duration is used, capped at ?5. Changes no indexed column.
-- If ?6 is positive, the lease is not extended beyond the claim time plus that duration (R8).
-- Index: primary key.
UPDATE message
SET lease_end = min({{now}} + CASE WHEN ?4 > 0 THEN ?4 ELSE min(lease, ?5) END,
        iif(?6 > 0, max(lease_end, claim_time + ?6), 1 << 62)),
    lease = CASE WHEN ?4 > 0 THEN ?4 ELSE min(lease, ?5) END
WHERE {{matches_ref}}
  AND state = 1
  AND token = ?3
  AND lease_end > {{now}}
RETURNING lease_end, cancel_requested, claim_time
