-- Puts messages whose delay or lease has ended into the ready set, at the listed ready times.
-- The caller has locked the rows.
-- Index: primary key.
UPDATE JSON_TABLE(:list, '$[*]' COLUMNS (id BIGINT PATH '$[0]', ready_time DATETIME(6) PATH '$[1]')) AS j
STRAIGHT_JOIN message AS m FORCE INDEX (PRIMARY) ON m.id = j.id
SET m.stage = 0, m.ready_time = j.ready_time
WHERE m.stage < 2
