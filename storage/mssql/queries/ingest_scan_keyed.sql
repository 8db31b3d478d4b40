-- Lists the committed rows of the incoming table, from id @from to @last, that have an ordering key
-- or an idempotency key. The caller locks the ordering keys first (D12), because the rows visible
-- at that point determine the message order of each key. Never waits for locks. Skipping
-- uncommitted rows cannot reorder messages. If row A was committed before row B was written and
-- ingest_scan.sql saw B, this later scan sees A.
-- Index: primary key.
SELECT i.id, i.queue_id, i.ordering_key
FROM queuebox.incoming AS i WITH (READPAST, READCOMMITTEDLOCK, ROWLOCK, INDEX (incoming_id))
WHERE i.id BETWEEN @from AND @last AND i.refused IS NULL AND (i.ordering_key <> 0x OR i.idempotency_key <> 0x)
ORDER BY i.id
