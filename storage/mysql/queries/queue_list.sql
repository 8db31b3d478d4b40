-- Returns the next :limit queues in byte order of their names.
-- Index: queue_name.
SELECT {{queue_columns}}
FROM queue AS q
WHERE q.name > COALESCE(:after, '')
ORDER BY q.name
LIMIT :limit
