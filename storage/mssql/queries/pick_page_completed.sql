-- Returns the ids of the next @limit completed messages after id @after. It does not filter by
-- queue, so that the limit bounds the rows scanned. It may read uncommitted rows, so the caller
-- rechecks the result.
-- Index: primary key.
SELECT TOP (@limit) m.id FROM queuebox.completed AS m WITH (NOLOCK) WHERE m.id > @after ORDER BY m.id
