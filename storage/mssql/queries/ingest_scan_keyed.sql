-- Lists the committed incoming rows from @from to @last that have a key. It runs after the ordering
-- keys are locked (D12), because the rows visible then define the order within each key. Never
-- waits. Skipping uncommitted rows is safe: if ingest_scan.sql saw a row, this scan sees every row
-- that was committed before that one was written.
-- Index: primary key.
SELECT i.id, i.queue_id, i.ordering_key
FROM queuebox.incoming AS i WITH (READPAST, READCOMMITTEDLOCK, ROWLOCK, INDEX (incoming_id))
WHERE i.id BETWEEN @from AND @last AND i.refused IS NULL AND (i.ordering_key <> 0x OR i.idempotency_key <> 0x)
ORDER BY i.id
