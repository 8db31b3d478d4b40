-- Returns the listed messages that are still dead, with their create times.
-- Index: primary key.
SELECT m.id, m.create_time
FROM {{listed_ids}}
CROSS JOIN dead AS m ON m.id = j.value
WHERE m.queue_id = :queue_id AND m.state = 4
