-- Lists the deleted queues, oldest first, with the database time.
-- The table is small, so the statement scans its primary key.
SELECT t.queue_id, t.delete_time, clock_timestamp() FROM queuebox.deleted_queue t
WHERE t.queue_id > 0 ORDER BY t.delete_time LIMIT $1::bigint
