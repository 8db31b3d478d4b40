-- Creates the row that enqueues lock to block the deletion of a queue (I3).
INSERT INTO queuebox.queue_guard (name, queue_id) VALUES (@name, @queue_id);
SELECT @@ROWCOUNT AS changed;
