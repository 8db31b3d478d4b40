-- Locks the listed ordering keys, waiting if necessary, and returns those that still exist. To
-- avoid deadlocks, the list must be sorted by queue, then by name (D12).
-- Index: primary key.
SELECT k.key_id
FROM JSON_TABLE(:list, '$[*]' COLUMNS (key_id BIGINT PATH '$[0]')) AS j
STRAIGHT_JOIN ordering_key AS k FORCE INDEX (PRIMARY) ON k.key_id = j.key_id
FOR UPDATE /*!80000 OF k */
