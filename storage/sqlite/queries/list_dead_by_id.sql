-- Returns the listed dead or cancelled messages that are still retained and match the filter.
-- Indexes: primary keys.
SELECT {{finished_columns}}, m.state, m.dead_reason, NULL, iif(:payload, m.payload, NULL)
FROM {{listed_ids}}
CROSS JOIN dead AS m ON m.id = j.value
CROSS JOIN queue AS q ON q.queue_id = m.queue_id
WHERE m.queue_id = :queue_id AND {{retained_dead}} AND {{filter_dead}}
