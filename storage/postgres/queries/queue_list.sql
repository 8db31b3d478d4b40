-- Reads queues in the order of their names, by bytes. Leans on queue_name_key.
SELECT {{queue_columns}}
FROM queuebox.queue q WHERE q.name > $1::text ORDER BY q.name LIMIT $2::bigint
