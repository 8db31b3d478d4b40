-- Returns the listed dead or cancelled messages that are still retained and match the filter, and
-- whether each blocks its ordering key.
-- Indexes: primary keys.
SELECT m.id, m.create_time, m.ordering_key, m.payload_bytes,
  m.ordering_key <> '' AND EXISTS (
    SELECT 1 FROM ordering_key AS k WHERE k.queue_id = m.queue_id AND k.name = m.ordering_key AND k.blocked_by = 2 * m.id + 1)
FROM {{listed_ids}}
CROSS JOIN dead AS m ON m.id = j.value
CROSS JOIN queue AS q ON q.queue_id = m.queue_id
WHERE m.queue_id = :queue_id AND {{retained_dead}} AND {{filter_dead}}
ORDER BY m.id
