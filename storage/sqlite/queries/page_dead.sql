-- Returns the boundary of a ListMessages scan: the id :rows rows below :last in one queue. Returns
-- no row on the last page.
-- Index: dead_queue.
SELECT id FROM dead WHERE queue_id = :queue_id AND id <= :last ORDER BY id DESC LIMIT 1 OFFSET :rows
