-- Locks a live message, waiting up to the session's lock timeout.
-- Index: primary key.
SELECT m.key_id
FROM queuebox.message AS m WITH (UPDLOCK, ROWLOCK)
WHERE m.id = @id AND m.queue_id = @queue_id
