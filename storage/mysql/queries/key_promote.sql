-- Makes the listed messages the heads of their ordering keys. A ready time in the past is advanced
-- to :now (O6). The caller has locked the rows.
-- A promoted message stays delayed only if its ready time is after both the current time and its
-- create time. The second condition avoids a false delay after the clock is set back (D20).
-- Index: primary key.
UPDATE JSON_TABLE(:list, '$[*]' COLUMNS (id BIGINT PATH '$[0]')) AS j
STRAIGHT_JOIN message AS m FORCE INDEX (PRIMARY) ON m.id = j.id
SET m.stage = IF(m.ready_time > :now AND m.ready_time > m.create_time, 1, 0),
    m.ready_time = IF(m.ready_time > :now AND m.ready_time > m.create_time, m.ready_time, :now)
