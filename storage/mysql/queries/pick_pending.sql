-- Returns the listed pending messages that match the filter. A processing message is excluded even
-- if its lease has expired. Leaves no rows locked, so the caller must lock and recheck a message
-- before changing it.
-- Indexes: primary keys.
SELECT m.id, m.create_time, COALESCE((SELECT k.name FROM ordering_key AS k WHERE k.key_id = m.key_id), ''), m.payload_bytes, FALSE
FROM JSON_TABLE(:list, '$[*]' COLUMNS (id BIGINT PATH '$[0]')) AS j
STRAIGHT_JOIN message AS m FORCE INDEX (PRIMARY) ON m.id = j.id
WHERE m.queue_id = :queue_id AND m.state = 0
  AND {{filter_live}}
ORDER BY m.id
