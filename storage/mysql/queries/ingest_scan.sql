-- Lists up to :limit committed rows of the incoming table in ingest order, starting at id :from
-- (E12). Never waits.
-- Index: primary key.
SELECT i.id, i.queue_id, i.ordering_key, i.idempotency_key <> '', i.wire_bytes
FROM incoming AS i FORCE INDEX (PRIMARY)
WHERE i.id >= :from AND i.refused IS NULL
ORDER BY i.id
LIMIT :limit
