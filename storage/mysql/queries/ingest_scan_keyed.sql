-- Lists the committed rows of the incoming table, from id :from to :last, that have an ordering key
-- or an idempotency key. The caller must first lock the ordering keys (D12), because this result
-- determines the order of each key's messages. Never waits for locks.
-- Index: primary key.
SELECT i.id, i.queue_id, i.ordering_key
FROM incoming AS i FORCE INDEX (PRIMARY)
WHERE i.id BETWEEN :from AND :last AND i.refused IS NULL AND (i.ordering_key <> '' OR i.idempotency_key <> '')
ORDER BY i.id
