-- Makes the listed messages the heads of their ordering keys. A ready time in the past is advanced
-- to the current time (O6).
-- Index: primary key.
UPDATE message
SET stage = CASE WHEN ready_time > {{now}} THEN 1 ELSE 0 END,
    ready_time = max(ready_time, {{now}})
WHERE id IN (SELECT j.value FROM {{listed_ids}})
