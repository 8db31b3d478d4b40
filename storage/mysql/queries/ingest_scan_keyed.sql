-- Lists the committed incoming rows from :from to :last that have a key. It runs after the ordering
-- keys are locked (D12), because the rows visible then define the order within each key. Never
-- waits.
-- Index: primary key.
SELECT i.id, i.queue_id, i.ordering_key
FROM incoming AS i FORCE INDEX (PRIMARY)
WHERE i.id BETWEEN :from AND :last AND i.refused IS NULL AND (i.ordering_key <> '' OR i.idempotency_key <> '')
ORDER BY i.id
