-- Returns the listed completed messages that are still retained and match the filter.
-- Indexes: primary keys.
SELECT {{finished_columns}}, 2, 0, iif(:payload, m.result, NULL), iif(:payload, m.payload, NULL)
FROM {{listed_ids}}
CROSS JOIN completed AS m ON m.id = j.value
CROSS JOIN queue AS q ON q.queue_id = m.queue_id
WHERE m.queue_id = :queue_id AND {{retained_completed}} AND {{filter_completed}}
