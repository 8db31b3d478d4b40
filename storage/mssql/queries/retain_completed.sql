-- Locks up to @limit completed messages of a queue for deletion, oldest first. Selects messages
-- that finished between @from and the retention cutoff @until. Skips locked rows.
-- Index: completed_finish.
SELECT TOP (@limit) m.id, m.token, m.finish_time, m.payload_bytes
FROM queuebox.completed AS m WITH (UPDLOCK, READPAST, ROWLOCK, INDEX (completed_finish))
WHERE m.queue_id = @queue_id AND m.finish_time >= @from AND m.finish_time <= @until
ORDER BY m.finish_time, m.id;
