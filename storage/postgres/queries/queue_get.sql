-- Reads a queue by its name, byte for byte. Leans on queue_name_key.
SELECT {{queue_columns}}
FROM queuebox.queue q WHERE q.name = $1::text
