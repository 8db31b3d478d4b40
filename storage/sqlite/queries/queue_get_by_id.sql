-- Returns a queue by id.
-- Index: primary key.
SELECT {{queue_columns}}
FROM queue
WHERE queue_id = :queue_id
