-- Returns the listed dead or cancelled messages that still match the filter, with their idempotency
-- and ordering keys. Purge and Redrive run this under the write lock before changing them.
-- Indexes: primary keys.
SELECT m.id, m.create_time, m.idempotency_key, m.ordering_key
FROM {{listed_ids}}
CROSS JOIN dead AS m ON m.id = j.value
CROSS JOIN queue AS q ON q.queue_id = m.queue_id
WHERE m.queue_id = :queue_id AND {{retained_dead}} AND {{filter_dead}}
