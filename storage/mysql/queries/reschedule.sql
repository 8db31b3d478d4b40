-- Sets the ready time of the listed pending messages. :delayed is true if :ready_time is in the
-- future. The caller has locked the rows.
-- A parked message stays parked. If it has no delay, its ready time is its create time (D20).
-- Index: primary key.
UPDATE JSON_TABLE(:list, '$[*]' COLUMNS (id BIGINT PATH '$[0]')) AS j
STRAIGHT_JOIN message AS m FORCE INDEX (PRIMARY) ON m.id = j.id
SET m.ready_time = IF(m.stage = 2 AND NOT :delayed, m.create_time, :ready_time),
    m.stage = CASE WHEN m.stage = 2 THEN 2 WHEN :delayed THEN 1 ELSE 0 END
