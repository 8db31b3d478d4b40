-- Returns the listed messages that are the heads of their ordering keys.
-- Index: primary key.
SELECT m.id, m.key_id FROM JSON_TABLE(:list, '$[*]' COLUMNS (id BIGINT PATH '$[0]')) AS j
STRAIGHT_JOIN message AS m FORCE INDEX (PRIMARY) ON m.id = j.id
WHERE m.key_id IS NOT NULL AND m.stage < 2
