-- Sets the ready time of the listed pending messages. :delayed is true if :ready_time is in the
-- future. The caller has locked the rows.
-- A parked message (stage 2) stays parked. If such a message is rescheduled to now, its ready time
-- is set to its create time, which key_promote.sql treats as no delay (D20).
-- Index: primary key.
UPDATE JSON_TABLE(:list, '$[*]' COLUMNS (id BIGINT PATH '$[0]')) AS j
STRAIGHT_JOIN message AS m FORCE INDEX (PRIMARY) ON m.id = j.id
SET m.ready_time = IF(m.stage = 2 AND NOT :delayed, m.create_time, :ready_time),
    m.stage = CASE WHEN m.stage = 2 THEN 2 WHEN :delayed THEN 1 ELSE 0 END
