-- Locks up to @limit settlements of a queue for deletion, oldest first, from time @from to the
-- retention cutoff @until. Skips locked rows.
-- Index: settlement_time.
SELECT TOP (@limit) m.id, m.token, m.settle_time, 0 AS payload_bytes
FROM queuebox.settlement AS m WITH (UPDLOCK, READPAST, ROWLOCK, INDEX (settlement_time))
WHERE m.queue_id = @queue_id AND m.settle_time >= @from AND m.settle_time <= @until
ORDER BY m.settle_time;
