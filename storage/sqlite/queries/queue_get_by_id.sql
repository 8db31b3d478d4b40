-- One queue by id. Leans on the primary key.
SELECT {{queue_columns}}
FROM queue
WHERE id = ?1
