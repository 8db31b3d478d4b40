-- Returns the newest @limit messages of a queue that have a pending settlement mark (E12). The
-- table is small enough to scan. Skips uncommitted marks.
-- Index: marked_seq.
SELECT TOP (@limit) m.id
FROM queuebox.marked AS m WITH (READPAST, READCOMMITTEDLOCK, ROWLOCK)
WHERE m.queue_id = @queue_id
ORDER BY m.seq DESC;
