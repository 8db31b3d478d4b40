-- Locks the listed rows of the marked table, skipping those that another replica is processing.
-- Index: primary key.
SELECT k.seq
FROM JSON_TABLE(:list, '$[*]' COLUMNS (seq BIGINT PATH '$[0]')) AS j
STRAIGHT_JOIN marked AS k FORCE INDEX (PRIMARY) ON k.seq = j.seq
FOR UPDATE /*!80000 OF k */ SKIP LOCKED
