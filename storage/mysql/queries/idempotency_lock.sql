-- Locks the listed idempotency keys that exist. To avoid deadlocks, every caller must sort the list
-- in the same order. If an open transaction has inserted one of the keys, the statement waits for
-- it (E6).
-- Index: primary key.
SELECT k.queue_id, k.name, k.position, k.content_hash
FROM JSON_TABLE(:list, '$[*]' COLUMNS (queue_id BIGINT PATH '$[0]', name VARCHAR(255) CHARACTER SET utf8mb4 PATH '$[1]')) AS j
STRAIGHT_JOIN idempotency_key AS k FORCE INDEX (PRIMARY) ON k.queue_id = j.queue_id AND k.name = j.name
FOR UPDATE /*!80000 OF k */
