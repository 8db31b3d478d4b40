-- Returns a queue by name.
-- Index: queue_name_key.
SELECT {{queue_columns}}
FROM queuebox.queue q WHERE q.name = $1::text
