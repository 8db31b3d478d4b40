-- Returns a completed message if it is still retained.
-- Indexes: primary keys.
SELECT {{finished_columns}}, 2, 0, m.result, iif(:payload, m.payload, NULL)
FROM completed AS m
CROSS JOIN queue AS q ON q.queue_id = m.queue_id
WHERE m.id = :id AND m.queue_id = :queue_id AND {{retained_completed}}
