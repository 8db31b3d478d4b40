-- Returns the id at which a ListMessages query must stop, to limit the number of rows that it
-- scans. Finds the id by skipping @rows of the queue's rows backward from id @last. Returns no row
-- if no older rows remain. Takes no locks.
-- Index: dead_queue.
SELECT m.id
FROM queuebox.dead AS m WITH (NOLOCK, INDEX (dead_queue))
WHERE m.queue_id = @queue_id AND m.id <= @last
ORDER BY m.id DESC
OFFSET @rows ROWS FETCH NEXT 1 ROWS ONLY;
