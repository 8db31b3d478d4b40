-- Lists the incoming rows from :from to :last that have an ordering key or an idempotency key.
-- Index: primary key.
SELECT id, queue_id, ordering_key
FROM incoming
WHERE id BETWEEN :from AND :last AND refused IS NULL AND (ordering_key <> '' OR idempotency_key <> '')
ORDER BY id
