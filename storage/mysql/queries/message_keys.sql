-- Returns the ordering keys of the listed live messages. It needs no locks: a message never changes
-- its ordering key, and the caller rechecks the message after locking the key.
-- Indexes: primary keys.
SELECT m.id, k.key_id, k.queue_id, k.name
FROM JSON_TABLE(:list, '$[*]' COLUMNS (queue_id BIGINT PATH '$[0]', id BIGINT PATH '$[1]')) AS j
STRAIGHT_JOIN message AS m FORCE INDEX (PRIMARY) ON m.id = j.id AND m.queue_id = j.queue_id
STRAIGHT_JOIN ordering_key AS k FORCE INDEX (PRIMARY) ON k.key_id = m.key_id
