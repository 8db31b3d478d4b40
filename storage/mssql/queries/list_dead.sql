-- Returns up to @limit dead and cancelled messages that are still retained and match the filter,
-- newest first. Scans the ids from @first to @last.
-- Index: dead_queue.
{{snapshot_read}}
SELECT TOP (@limit) {{finished_columns}},
    m.state, m.dead_reason, CAST(NULL AS varbinary(max)) AS result, CASE WHEN @payload = 1 THEN m.payload END AS payload
FROM queuebox.dead AS m WITH (INDEX (dead_queue))
INNER JOIN queuebox.queue AS q WITH (FORCESEEK, INDEX (queue_key)) ON q.queue_id = m.queue_id
WHERE m.queue_id = @queue_id AND m.id >= @first AND m.id <= @last
    AND {{retained_dead}}
    AND {{filter_dead}}
ORDER BY m.id DESC;
SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
