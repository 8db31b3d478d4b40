-- One queue by name. Leans on the unique index of the name.
SELECT {{queue_columns}}
FROM queue
WHERE name = ?1
