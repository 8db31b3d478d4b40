-- Returns the lowest id at or after :from in the incoming table, ignoring rejected rows. Later
-- scans of the table can start at that id. Fails at once if that row is locked or uncommitted.
-- Index: primary key.
SELECT i.id FROM incoming AS i FORCE INDEX (PRIMARY)
WHERE i.id >= :from AND i.refused IS NULL
ORDER BY i.id LIMIT 1
FOR UPDATE NOWAIT
