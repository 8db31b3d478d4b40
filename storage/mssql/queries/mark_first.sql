-- Returns the first settlement mark from the given sequence number onwards, to advance the scan's
-- lower bound. Fails at once if that row is locked or uncommitted.
-- Index: primary key.
SELECT TOP (1) k.seq FROM queuebox.marked AS k WITH (UPDLOCK, ROWLOCK, NOWAIT, INDEX (marked_seq))
WHERE k.seq >= @from
ORDER BY k.seq
