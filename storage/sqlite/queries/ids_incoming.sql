-- Returns the ids of up to :limit of a queue's rows in the incoming table, including rejected rows.
-- The table is small, so the statement scans its primary key.
SELECT i.id FROM incoming AS i WHERE i.queue_id = :queue_id ORDER BY i.id LIMIT :limit
