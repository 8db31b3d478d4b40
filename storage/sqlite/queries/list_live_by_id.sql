-- Returns the listed live messages that match the filter.
-- Indexes: primary keys.
SELECT {{message_columns}}, iif(:payload, m.payload, NULL), {{mark_columns}}, m.stage
FROM {{listed_ids}}
CROSS JOIN message AS m ON m.id = j.value
WHERE m.queue_id = :queue_id AND {{filter_live}}
