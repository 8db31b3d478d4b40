-- Makes the listed messages the heads of their ordering keys. A ready time in the past is advanced
-- to :now (O6). The caller has locked the rows.
-- Index: primary key.
UPDATE JSON_TABLE(:list, '$[*]' COLUMNS (id BIGINT PATH '$[0]')) AS j
STRAIGHT_JOIN message AS m FORCE INDEX (PRIMARY) ON m.id = j.id
SET m.stage = IF(m.ready_time > :now, 1, 0), m.ready_time = GREATEST(m.ready_time, :now)
