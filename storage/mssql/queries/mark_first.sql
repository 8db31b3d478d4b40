-- Returns the lowest sequence number at or after @from in the marked table. Later scans for
-- settlement marks can start at that number. Fails at once if that row is locked or uncommitted.
-- Index: primary key.
SELECT TOP (1) k.seq FROM queuebox.marked AS k WITH (UPDLOCK, ROWLOCK, NOWAIT, INDEX (marked_seq))
WHERE k.seq >= @from
ORDER BY k.seq
