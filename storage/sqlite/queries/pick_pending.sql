-- Returns the listed pending messages that match the filter.
-- Indexes: primary keys.
SELECT m.id, m.create_time, {{key_name}}, m.payload_bytes, FALSE
FROM {{listed_ids}}
CROSS JOIN message AS m ON m.id = j.value
WHERE m.queue_id = :queue_id AND m.state = 0 AND {{filter_live}}
ORDER BY m.id
