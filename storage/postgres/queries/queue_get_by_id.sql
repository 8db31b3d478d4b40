-- Returns a queue by id.
-- Index: queue_pkey.
SELECT {{queue_columns}}
FROM queuebox.queue q WHERE q.queue_id = $1::bigint
