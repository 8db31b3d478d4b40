-- Returns a live message and its settlement mark.
-- Indexes: primary keys.
SELECT {{message_columns}}, iif(:payload, m.payload, NULL), {{mark_columns}}, m.stage
FROM message AS m
WHERE m.id = :id AND m.queue_id = :queue_id
