-- Deletes the idempotency keys of the listed messages (E5). The caller has locked both the messages
-- and the keys.
-- Indexes: primary keys.
DELETE k
FROM JSON_TABLE(:list, '$[*]' COLUMNS (id BIGINT PATH '$[0]')) AS j
STRAIGHT_JOIN completed AS m FORCE INDEX (PRIMARY) ON m.id = j.id
STRAIGHT_JOIN idempotency_key AS k FORCE INDEX (PRIMARY) ON k.queue_id = m.queue_id AND k.name = m.idempotency_key
WHERE m.idempotency_key <> '' AND k.position DIV 2 = m.id
