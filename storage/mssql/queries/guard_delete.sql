-- Deletes a queue's row in queue_guard. This waits for the transactions that are adding messages to
-- the queue, and blocks new ones (I3).
-- Index: primary key.
DELETE FROM queuebox.queue_guard WHERE name = @name;
SELECT @@ROWCOUNT AS changed;
