-- Returns a queue by name.
-- Index: unique (name).
SELECT {{queue_columns}}
FROM queue
WHERE name = :name
