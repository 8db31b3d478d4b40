-- Corrects the ready times and lease ends of the listed messages after the clock was set back
-- (D20). A lease is shortened to no less than its full duration from now, so it never ends before
-- its worker expects. The caller holds the write lock.
-- Index: primary key.
UPDATE message
SET ready_time = iif(stage = 0, min(ready_time, :now), ready_time), lease_end = min(lease_end, :now + lease)
WHERE id IN (SELECT j.value FROM {{listed_ids}}) AND state < 2
