-- Returns a queue by id.
-- Index: primary key.
SELECT {{queue_columns}}
FROM queue
WHERE id = ?1
