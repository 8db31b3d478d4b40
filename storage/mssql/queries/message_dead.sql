-- Returns a dead or cancelled message if it is still retained.
-- Indexes: primary keys.
{{snapshot_read}}
SELECT {{finished_columns}},
    m.state, m.dead_reason, CAST(NULL AS varbinary(max)) AS result, CASE WHEN @payload = 1 THEN m.payload END AS payload
FROM queuebox.dead AS m
INNER JOIN queuebox.queue AS q WITH (FORCESEEK, INDEX (queue_key)) ON q.queue_id = m.queue_id
WHERE m.id = @id AND m.queue_id = @queue_id
    AND {{retained_dead}};
SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
