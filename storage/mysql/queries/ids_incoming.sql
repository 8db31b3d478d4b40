-- Returns the ids of a queue's committed rows in the incoming table. Keeps no locks.
-- The table is small, so the statement scans its primary key.
SELECT i.id FROM incoming AS i WHERE i.queue_id = :queue_id ORDER BY i.id LIMIT :limit
