-- Lists the deleted queues, oldest first, with the database time.
-- The table is small, so the statement scans its primary key.
SELECT t.queue_id, t.delete_time, {{now}} AS now FROM deleted_queue AS t ORDER BY t.delete_time LIMIT :limit
