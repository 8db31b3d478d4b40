-- Corrects the ready times and lease ends of the listed messages after the clock was set back
-- (D20). A lease restarts now with its full duration, so it never ends before its worker expects.
-- The caller has locked the rows.
-- Index: primary key.
UPDATE message
SET ready_time = iif(stage = 0, min(ready_time, :now), ready_time), lease_end = min(lease_end, :now + lease)
WHERE id IN (SELECT j.value FROM {{listed_ids}}) AND state < 2
