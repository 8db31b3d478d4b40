-- Returns the ids of a queue's committed rows in the incoming table. Keeps no locks.
-- The table is small, so the statement scans its primary key.
SELECT TOP (@limit) i.id FROM queuebox.incoming AS i WITH (READPAST, READCOMMITTEDLOCK, ROWLOCK)
WHERE i.queue_id = @queue_id ORDER BY i.id;
