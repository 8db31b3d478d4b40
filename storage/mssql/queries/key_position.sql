-- Returns the position of the message with the given idempotency key.
-- Index: primary key.
SELECT i.position FROM queuebox.idempotency_key AS i WHERE i.queue_id = @queue_id AND i.name = @name
