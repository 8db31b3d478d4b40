-- Returns the first settlement mark from the given sequence number onwards, to advance the scan's
-- lower bound. Fails at once if that row is locked or uncommitted.
-- Index: primary key.
SELECT k.seq FROM marked AS k FORCE INDEX (PRIMARY)
WHERE k.seq >= :from
ORDER BY k.seq LIMIT 1
FOR UPDATE NOWAIT
