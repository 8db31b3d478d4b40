-- Lists up to :limit messages that committed client transactions have added to the incoming table
-- (E12), in id order from id :from. Never waits for locks.
-- Index: primary key.
SELECT i.id, i.queue_id, i.ordering_key, i.idempotency_key <> '', i.wire_bytes
FROM incoming AS i FORCE INDEX (PRIMARY)
WHERE i.id >= :from AND i.refused IS NULL
ORDER BY i.id
LIMIT :limit
