-- Returns the listed messages that are pending or processing in an existing queue.
-- Indexes: primary keys.
SELECT m.queue_id, m.id, m.key_id, m.create_time, m.state
FROM JSON_TABLE(:list, '$[*]' COLUMNS (id BIGINT PATH '$[0]')) AS j
STRAIGHT_JOIN message AS m FORCE INDEX (PRIMARY) ON m.id = j.id
STRAIGHT_JOIN queue AS q ON q.queue_id = m.queue_id
WHERE m.state IN (0, 1)
