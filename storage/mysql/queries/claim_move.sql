-- Moves messages whose delay has elapsed to the ready set and gives them the listed ready times.
-- The caller has locked the rows.
-- Index: primary key.
UPDATE JSON_TABLE(:list, '$[*]' COLUMNS (id BIGINT PATH '$[0]', ready_time DATETIME(6) PATH '$[1]')) AS j
STRAIGHT_JOIN message AS m FORCE INDEX (PRIMARY) ON m.id = j.id
SET m.stage = 0, m.ready_time = j.ready_time
WHERE m.stage = 1
