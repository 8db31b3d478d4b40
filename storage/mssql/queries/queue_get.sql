-- Returns a queue by name.
-- Index: queue_name.
SELECT {{queue_columns}}
FROM queuebox.queue AS q
WHERE q.name = @name;
