-- Makes the listed messages the heads of their ordering keys. A ready time in the past is advanced
-- to the current time (O6).
-- A promoted message stays delayed only if its ready time is after both the current time and its
-- create time. The second condition avoids a false delay after the clock is set back (D20).
-- Index: primary key.
UPDATE message
SET stage = CASE WHEN ready_time > max(create_time, {{now}}) THEN 1 ELSE 0 END,
    ready_time = iif(ready_time > max(create_time, {{now}}), ready_time, {{now}})
WHERE id IN (SELECT j.value FROM {{listed_ids}})
