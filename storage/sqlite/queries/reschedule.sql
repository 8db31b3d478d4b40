-- Sets the ready time of the listed pending messages. :delayed is true if :ready_time is in the
-- future. The caller has locked the rows.
-- A message that waits behind its ordering key (stage 2) keeps waiting. If such a message is
-- rescheduled to now, its ready time is set to its create time, which means "no delay" (D20).
-- Index: primary key.
UPDATE message
SET ready_time = iif(stage = 2 AND NOT :delayed, create_time, :ready_time),
    stage = CASE WHEN stage = 2 THEN 2 WHEN :delayed THEN 1 ELSE 0 END
WHERE id IN (SELECT j.value FROM {{listed_ids}})
