-- Rechecks the listed completed messages under the write lock, and returns the keys of those that
-- still match the filter.
-- Indexes: primary keys.
SELECT m.id, m.idempotency_key, m.ordering_key
FROM {{listed_ids}}
CROSS JOIN completed AS m ON m.id = j.value
CROSS JOIN queue AS q ON q.queue_id = m.queue_id
WHERE m.queue_id = :queue_id AND {{retained_completed}} AND {{filter_completed}}
