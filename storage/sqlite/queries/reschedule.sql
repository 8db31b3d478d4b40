-- Sets the ready time of the listed pending messages. :delayed is true if :ready_time is in the
-- future. The caller holds the write lock.
-- A parked message (stage 2) stays parked. Unless :delayed is true, its ready time is set to its
-- create time, which key_promote.sql treats as no delay (D20).
-- Index: primary key.
UPDATE message
SET ready_time = iif(stage = 2 AND NOT :delayed, create_time, :ready_time),
    stage = CASE WHEN stage = 2 THEN 2 WHEN :delayed THEN 1 ELSE 0 END
WHERE id IN (SELECT j.value FROM {{listed_ids}})
