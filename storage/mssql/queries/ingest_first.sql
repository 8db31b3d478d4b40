-- Returns the lowest id at or after @from in the incoming table, ignoring rejected rows. Later
-- scans of the table can start at that id. Fails at once if that row is locked or uncommitted.
-- Index: primary key.
SELECT TOP (1) i.id FROM queuebox.incoming AS i WITH (UPDLOCK, ROWLOCK, NOWAIT, INDEX (incoming_id))
WHERE i.id >= @from AND i.refused IS NULL
ORDER BY i.id
