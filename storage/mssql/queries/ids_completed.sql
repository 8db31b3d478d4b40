-- Returns up to @limit completed message ids of a queue. ListMessages fetches the messages by id if
-- the queue has few of them, and otherwise scans the table. Takes no locks. It may read uncommitted
-- rows, so the caller rechecks the result.
-- Index: completed_finish.
SELECT TOP (@limit) m.id
FROM queuebox.completed AS m WITH (NOLOCK, INDEX (completed_finish))
WHERE m.queue_id = @queue_id
ORDER BY m.finish_time;
