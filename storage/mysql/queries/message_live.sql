-- Returns a live message and its settlement mark.
-- Index: primary key.
SELECT {{message_columns}},
    CASE WHEN :payload THEN m.payload END AS payload, {{mark_columns}}, m.stage
FROM message AS m
WHERE m.id = :id AND m.queue_id = :queue_id
