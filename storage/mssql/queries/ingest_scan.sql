-- Lists up to @limit messages that committed client transactions have added to the incoming table
-- (E12), in id order from id @from. Never waits for locks.
-- Index: primary key.
SELECT TOP (@limit) i.id, i.queue_id, i.ordering_key,
    CAST(CASE WHEN i.idempotency_key <> 0x THEN 1 ELSE 0 END AS bit) AS idempotent, i.wire_bytes
FROM queuebox.incoming AS i WITH (READPAST, READCOMMITTEDLOCK, ROWLOCK, INDEX (incoming_id))
WHERE i.id >= @from AND i.refused IS NULL
ORDER BY i.id
