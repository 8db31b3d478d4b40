-- Returns the next page of queues in byte order of their names.
-- Index: unique (name).
SELECT {{queue_columns}}
FROM queue
WHERE name > coalesce(:after, '')
ORDER BY name
LIMIT :limit
