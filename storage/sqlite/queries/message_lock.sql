-- Returns the ordering key id of a message, or no row if the message is not live.
-- Index: primary key.
SELECT m.key_id FROM message AS m WHERE m.id = :id AND m.queue_id = :queue_id
