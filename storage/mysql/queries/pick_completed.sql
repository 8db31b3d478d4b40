-- Returns the listed completed messages that are still retained and match the filter. Leaves no
-- rows locked, so the caller must lock and recheck a message before changing it.
-- Index: primary key.
SELECT m.id, m.create_time, m.ordering_key, m.payload_bytes, FALSE
FROM JSON_TABLE(:list, '$[*]' COLUMNS (id BIGINT PATH '$[0]')) AS j
STRAIGHT_JOIN completed AS m FORCE INDEX (PRIMARY) ON m.id = j.id
STRAIGHT_JOIN queue AS q ON q.queue_id = m.queue_id
WHERE m.queue_id = :queue_id
  AND {{retained_completed}}
  AND {{filter_completed}}
ORDER BY m.id
