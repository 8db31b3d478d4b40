-- Returns up to @limit live message ids of a queue. ListMessages fetches the messages by id if the
-- queue has few of them, and otherwise scans the table. Takes no locks. It may read uncommitted
-- rows, so the caller rechecks the result.
-- Indexes: message_ready, message_delayed, message_parked.
SELECT TOP (@limit) s.id
FROM (
    SELECT m.id FROM queuebox.message AS m WITH (NOLOCK, INDEX (message_ready)) WHERE m.queue_id = @queue_id AND m.stage = 0
    UNION ALL
    SELECT m.id FROM queuebox.message AS m WITH (NOLOCK, INDEX (message_delayed)) WHERE m.queue_id = @queue_id AND m.stage = 1
    UNION ALL
    SELECT m.id FROM queuebox.message AS m WITH (NOLOCK, INDEX (message_parked)) WHERE m.queue_id = @queue_id AND m.stage = 2
) AS s;
