-- Returns up to @limit live messages with ids from @first to @last that match the filter, newest
-- first.
-- Index: primary key.
{{snapshot_read}}
SELECT TOP (@limit) {{message_columns}},
    CASE WHEN @payload = 1 THEN m.payload END AS payload, {{mark_columns}}, m.stage
FROM queuebox.message AS m WITH (INDEX (message_id))
WHERE m.queue_id = @queue_id AND m.id >= @first AND m.id <= @last
    AND {{filter_live}}
ORDER BY m.id DESC;
SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
