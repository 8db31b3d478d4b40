-- Locks the listed completed messages and returns their idempotency and ordering keys. Skips locked
-- rows. Completed messages never change, so there is no need to check again that they match the
-- Purge filter.
-- Index: primary key.
SELECT m.id, m.create_time, m.idempotency_key, m.ordering_key
FROM JSON_TABLE(:list, '$[*]' COLUMNS (id BIGINT PATH '$[0]')) AS j
STRAIGHT_JOIN completed AS m FORCE INDEX (PRIMARY) ON m.id = j.id
WHERE m.queue_id = :queue_id
FOR UPDATE /*!80000 OF m */ SKIP LOCKED
