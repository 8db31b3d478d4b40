-- Locks the listed dead and cancelled messages and returns their idempotency and ordering keys.
-- Skips locked rows. Purge and Redrive both use this statement.
-- The filter is rechecked under the lock, because a message can be redriven and fail again.
-- Index: primary key.
SELECT m.id, m.create_time, m.idempotency_key, m.ordering_key
FROM JSON_TABLE(:list, '$[*]' COLUMNS (id BIGINT PATH '$[0]')) AS j
STRAIGHT_JOIN dead AS m FORCE INDEX (PRIMARY) ON m.id = j.id
WHERE m.queue_id = :queue_id
  AND {{filter_dead}}
FOR UPDATE /*!80000 OF m */ SKIP LOCKED
