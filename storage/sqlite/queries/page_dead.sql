-- Returns the lowest id that the next ListMessages scan should read. It skips :rows of the queue's
-- messages, going down from id :last. Returns no row if the queue has no more messages.
-- Index: dead_queue.
SELECT id FROM dead WHERE queue_id = :queue_id AND id <= :last ORDER BY id DESC LIMIT 1 OFFSET :rows
