-- Returns a queue by id.
-- Index: primary key.
SELECT {{queue_columns}}
FROM queue AS q
WHERE q.queue_id = :queue_id
