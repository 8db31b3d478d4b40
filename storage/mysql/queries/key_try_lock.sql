-- Locks the listed ordering keys and returns their ids. Unlike key_lock.sql, it skips keys that are
-- already locked.
-- Index: primary key.
SELECT k.key_id
FROM JSON_TABLE(:list, '$[*]' COLUMNS (key_id BIGINT PATH '$[0]')) AS j
STRAIGHT_JOIN ordering_key AS k FORCE INDEX (PRIMARY) ON k.key_id = j.key_id
FOR UPDATE /*!80000 OF k */ SKIP LOCKED
