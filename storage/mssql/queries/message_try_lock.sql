-- Locks a live message. Returns no row if it is missing or already locked.
-- Index: primary key.
SELECT m.key_id
FROM queuebox.message AS m WITH (UPDLOCK, READPAST, ROWLOCK)
WHERE m.id = @id AND m.queue_id = @queue_id
