-- Returns the queue and name of each listed ordering key, so that the caller can lock the keys in
-- sorted order and avoid deadlocks. Takes no locks.
-- Index: primary key.
SELECT k.key_id, k.queue_id, k.name
FROM JSON_TABLE(:list, '$[*]' COLUMNS (key_id BIGINT PATH '$[0]')) AS j
STRAIGHT_JOIN ordering_key AS k FORCE INDEX (PRIMARY) ON k.key_id = j.key_id
