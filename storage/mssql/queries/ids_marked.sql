-- Returns the ids of up to @limit messages of a queue that client transactions have settled but
-- whose outcomes no replica has applied yet (E12), most recently settled first. The marked table is
-- small enough to scan. Skips uncommitted rows.
-- Index: marked_seq.
SELECT TOP (@limit) m.id
FROM queuebox.marked AS m WITH (READPAST, READCOMMITTEDLOCK, ROWLOCK)
WHERE m.queue_id = @queue_id
ORDER BY m.seq DESC;
