-- Deletes rows of the incoming table that have been copied to the message table or found to be
-- duplicates. The caller has locked the rows.
-- Index: primary key.
DELETE i FROM JSON_TABLE(:list, '$[*]' COLUMNS (id BIGINT PATH '$[0]')) AS j
STRAIGHT_JOIN incoming AS i FORCE INDEX (PRIMARY) ON i.id = j.id
