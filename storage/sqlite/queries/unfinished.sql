-- Returns the listed messages that are pending or processing in an existing queue.
-- Indexes: primary keys.
SELECT m.queue_id, m.id, m.key_id, m.create_time, m.state
FROM {{listed_ids}}
CROSS JOIN message AS m ON m.id = j.value
CROSS JOIN queue AS q ON q.queue_id = m.queue_id
WHERE m.state IN (0, 1)
