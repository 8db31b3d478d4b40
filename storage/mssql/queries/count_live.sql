-- Counts the live messages of one queue as of @now. Takes no locks. The result may include
-- uncommitted changes.
-- Indexes: message_ready, message_delayed, message_parked.
SELECT {{count_columns}}
FROM (
    SELECT {{count_rows}}
    FROM queuebox.message AS m WITH (NOLOCK, INDEX (message_ready))
    WHERE m.queue_id = @queue_id AND m.stage = 0
    UNION ALL
    SELECT {{count_rows}}
    FROM queuebox.message AS m WITH (NOLOCK, INDEX (message_delayed))
    WHERE m.queue_id = @queue_id AND m.stage = 1
    UNION ALL
    SELECT {{count_rows}}
    FROM queuebox.message AS m WITH (NOLOCK, INDEX (message_parked))
    WHERE m.queue_id = @queue_id AND m.stage = 2
) AS s;
