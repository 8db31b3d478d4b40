-- Returns the listed dead and cancelled messages that are still retained and match the filter, and
-- whether each blocks its ordering key. Leaves no rows locked, so the caller must lock and recheck
-- a message before changing it.
-- Indexes: primary keys, ordering_key_name.
SELECT m.id, m.create_time, m.ordering_key, m.payload_bytes,
    m.ordering_key <> '' AND EXISTS (SELECT 1 FROM ordering_key AS k
        WHERE k.queue_id = m.queue_id AND k.name = m.ordering_key AND k.blocked_by = m.id * 2 + 1)
FROM JSON_TABLE(:list, '$[*]' COLUMNS (id BIGINT PATH '$[0]')) AS j
STRAIGHT_JOIN dead AS m FORCE INDEX (PRIMARY) ON m.id = j.id
STRAIGHT_JOIN queue AS q ON q.queue_id = m.queue_id
WHERE m.queue_id = :queue_id
  AND {{retained_dead}}
  AND {{filter_dead}}
ORDER BY m.id
