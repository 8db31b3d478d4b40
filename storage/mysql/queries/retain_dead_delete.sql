-- Deletes the listed rows from the dead table. The caller has locked the rows.
-- Index: primary key.
DELETE m
FROM JSON_TABLE(:list, '$[*]' COLUMNS (id BIGINT PATH '$[0]')) AS j
STRAIGHT_JOIN dead AS m FORCE INDEX (PRIMARY) ON m.id = j.id
