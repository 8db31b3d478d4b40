-- Lists up to :limit incoming rows in commit order, starting at id :from (E12).
-- Index: primary key.
SELECT id, queue_id, ordering_key, idempotency_key <> '', wire_bytes
FROM incoming
WHERE id >= :from AND refused IS NULL
ORDER BY id
LIMIT :limit
