-- Creates a queue's row in queue_guard. Each enqueue locks this row, so that the queue cannot be
-- deleted until the enqueue ends (I3).
INSERT INTO queuebox.queue_guard (name, queue_id) VALUES (@name, @queue_id);
SELECT @@ROWCOUNT AS changed;
