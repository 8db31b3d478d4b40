-- Returns the listed pending messages that still match the filter, with their idempotency and
-- ordering keys. Purge runs this under the write lock before deleting them.
-- Indexes: primary keys.
SELECT m.id, m.create_time, m.idempotency_key, {{key_name}}
FROM {{listed_ids}}
CROSS JOIN message AS m ON m.id = j.value
WHERE m.queue_id = :queue_id AND m.state = 0 AND {{filter_live}}
