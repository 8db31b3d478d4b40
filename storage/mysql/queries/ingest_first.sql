-- Returns the first incoming row from the given id onwards, to advance the scan's lower bound.
-- Fails at once if that row is locked or uncommitted.
-- Index: primary key.
SELECT i.id FROM incoming AS i FORCE INDEX (PRIMARY)
WHERE i.id >= :from AND i.refused IS NULL
ORDER BY i.id LIMIT 1
FOR UPDATE NOWAIT
