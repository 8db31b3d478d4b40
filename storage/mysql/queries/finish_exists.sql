-- Returns the listed messages that are live, whether locked or not. The caller keeps the marks of
-- locked messages for the next run.
-- Index: primary key.
SELECT m.id
FROM JSON_TABLE(:list, '$[*]' COLUMNS (id BIGINT PATH '$[0]')) AS j
STRAIGHT_JOIN message AS m FORCE INDEX (PRIMARY) ON m.id = j.id
