-- Returns a live message and its settlement mark.
-- Index: primary key.
{{snapshot_read}}
SELECT {{message_columns}},
    CASE WHEN @payload = 1 THEN m.payload END AS payload, {{mark_columns}}, m.stage
FROM queuebox.message AS m
WHERE m.id = @id AND m.queue_id = @queue_id;
SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
