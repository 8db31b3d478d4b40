-- Returns a dead or cancelled message if it is still retained.
-- Indexes: primary keys.
SELECT {{finished_columns}}, m.state, m.dead_reason, NULL, iif(:payload, m.payload, NULL)
FROM dead AS m
CROSS JOIN queue AS q ON q.queue_id = m.queue_id
WHERE m.id = :id AND m.queue_id = :queue_id AND {{retained_dead}}
