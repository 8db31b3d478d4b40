-- Returns a queue by name.
-- Index: queue_name.
SELECT {{queue_columns}}
FROM queue AS q
WHERE q.name = :name
