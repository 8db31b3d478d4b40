-- Locks the listed messages that are still pending and still match the filter, and returns their
-- idempotency and ordering keys. Skips locked rows.
-- Indexes: primary keys.
SELECT m.id, m.create_time, m.idempotency_key, COALESCE((SELECT k.name FROM ordering_key AS k WHERE k.key_id = m.key_id), '')
FROM JSON_TABLE(:list, '$[*]' COLUMNS (id BIGINT PATH '$[0]')) AS j
STRAIGHT_JOIN message AS m FORCE INDEX (PRIMARY) ON m.id = j.id
WHERE m.queue_id = :queue_id AND m.state = 0
  AND {{filter_live}}
FOR UPDATE /*!80000 OF m */ SKIP LOCKED
