-- Returns the message ids of a queue's newest @limit unfinished settlement marks (E12). The marked
-- table is small enough to scan. Skips uncommitted marks.
-- Index: marked_seq.
SELECT TOP (@limit) m.id
FROM queuebox.marked AS m WITH (READPAST, READCOMMITTEDLOCK, ROWLOCK)
WHERE m.queue_id = @queue_id
ORDER BY m.seq DESC;
