-- Returns the lower bound of the next id range that ListMessages reads: the id that is :rows rows
-- below id :last, counting only this queue's messages. Returns no row if too few messages remain.
-- Index: dead_queue.
SELECT id FROM dead WHERE queue_id = :queue_id AND id <= :last ORDER BY id DESC LIMIT 1 OFFSET :rows
