-- Queues after a name, in the order of its bytes. Leans on the unique index of the name.
SELECT {{queue_columns}}
FROM queue
WHERE name > ?1
ORDER BY name
LIMIT ?2
