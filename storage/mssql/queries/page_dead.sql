-- Returns the id at which a ListMessages scan stops, found by skipping @rows of the queue's rows
-- backwards from id @last. Returns no row on the last page. Takes no locks.
-- Index: dead_queue.
SELECT m.id
FROM queuebox.dead AS m WITH (NOLOCK, INDEX (dead_queue))
WHERE m.queue_id = @queue_id AND m.id <= @last
ORDER BY m.id DESC
OFFSET @rows ROWS FETCH NEXT 1 ROWS ONLY;
