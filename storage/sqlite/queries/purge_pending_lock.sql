-- Rechecks the listed pending messages under the write lock, and returns the keys of those that
-- still match the filter.
-- Indexes: primary keys.
SELECT m.id, m.idempotency_key, {{key_name}}
FROM {{listed_ids}}
CROSS JOIN message AS m ON m.id = j.value
WHERE m.queue_id = :queue_id AND m.state = 0 AND {{filter_live}}
