-- Returns a row if the message is live. Takes no locks.
-- Index: primary key.
SELECT m.key_id FROM message AS m WHERE m.id = :id AND m.queue_id = :queue_id
