-- Returns the listed messages that are still live, including locked ones. If the caller failed to
-- lock a message that still exists, it must try again later to apply the outcome that a client
-- transaction recorded.
-- Index: primary key.
SELECT m.id
FROM JSON_TABLE(:list, '$[*]' COLUMNS (id BIGINT PATH '$[0]')) AS j
STRAIGHT_JOIN message AS m FORCE INDEX (PRIMARY) ON m.id = j.id
