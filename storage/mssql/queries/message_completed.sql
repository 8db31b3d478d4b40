-- Returns a completed message if it is still retained.
-- Indexes: primary keys.
{{snapshot_read}}
SELECT {{finished_columns}},
    2 AS state, 0 AS dead_reason, m.result, CASE WHEN @payload = 1 THEN m.payload END AS payload
FROM queuebox.completed AS m
INNER JOIN queuebox.queue AS q WITH (FORCESEEK, INDEX (queue_key)) ON q.queue_id = m.queue_id
WHERE m.id = @id AND m.queue_id = @queue_id
    AND {{retained_completed}};
SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
