-- Returns the listed messages that are still live, including locked ones. This lets the caller
-- distinguish a deleted message from a locked message, whose settlement mark it must finish later.
-- Index: primary key.
SELECT m.id
FROM JSON_TABLE(:list, '$[*]' COLUMNS (id BIGINT PATH '$[0]')) AS j
STRAIGHT_JOIN message AS m FORCE INDEX (PRIMARY) ON m.id = j.id
