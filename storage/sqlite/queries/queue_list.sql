-- Returns the next page of queues in byte order of their names.
-- Index: unique (name).
SELECT {{queue_columns}}
FROM queue
WHERE name > ?1
ORDER BY name
LIMIT ?2
