-- Returns up to $2 queues whose names follow $1, in byte order of their names.
-- Index: queue_name_key.
SELECT {{queue_columns}}
FROM queuebox.queue q WHERE q.name > $1::text ORDER BY q.name LIMIT $2::bigint
