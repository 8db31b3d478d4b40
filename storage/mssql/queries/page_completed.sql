-- Returns the boundary of a ListMessages scan: the id @rows rows below @last, counting all queues.
-- Returns no row on the last page. Takes no locks.
-- Index: primary key.
SELECT m.id
FROM queuebox.completed AS m WITH (NOLOCK, INDEX (completed_id))
WHERE m.id <= @last
ORDER BY m.id DESC
OFFSET @rows ROWS FETCH NEXT 1 ROWS ONLY;
