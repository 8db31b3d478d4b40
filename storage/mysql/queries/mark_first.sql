-- Returns the lowest sequence number at or after :from in the marked table. Later scans for
-- settlement marks can start at that number. Fails at once if that row is locked or uncommitted.
-- Index: primary key.
SELECT k.seq FROM marked AS k FORCE INDEX (PRIMARY)
WHERE k.seq >= :from
ORDER BY k.seq LIMIT 1
FOR UPDATE NOWAIT
