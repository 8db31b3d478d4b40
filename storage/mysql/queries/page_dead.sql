-- Returns the boundary of a ListMessages scan: the id :rows rows below :last in one queue. Returns
-- no row on the last page. Takes no locks.
-- Index: dead_queue.
SELECT m.id
FROM dead AS m FORCE INDEX (dead_queue)
WHERE m.queue_id = :queue_id AND m.id <= :last
ORDER BY m.id DESC
LIMIT 1 OFFSET :rows
