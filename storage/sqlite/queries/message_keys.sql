-- Returns the ordering keys of live messages. Each list row is [queue id, id].
-- NOT INDEXED stops the planner from scanning message_key.
-- Indexes: primary keys.
SELECT m.id, k.key_id, k.queue_id, k.name
FROM json_each(:list) AS j
CROSS JOIN message AS m NOT INDEXED ON m.id = j.value ->> 1 AND m.queue_id = j.value ->> 0
CROSS JOIN ordering_key AS k ON k.key_id = m.key_id
