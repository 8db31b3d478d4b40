-- Returns up to @limit completed messages that are still retained and match the filter, newest
-- first. Scans the ids from @first to @last.
-- Index: primary key.
{{snapshot_read}}
SELECT TOP (@limit) {{finished_columns}},
    2 AS state, 0 AS dead_reason, CASE WHEN @payload = 1 THEN m.result END AS result,
    CASE WHEN @payload = 1 THEN m.payload END AS payload
FROM queuebox.completed AS m WITH (INDEX (completed_id))
INNER JOIN queuebox.queue AS q WITH (FORCESEEK, INDEX (queue_key)) ON q.queue_id = m.queue_id
WHERE m.queue_id = @queue_id AND m.id >= @first AND m.id <= @last
    AND {{retained_completed}}
    AND {{filter_completed}}
ORDER BY m.id DESC;
SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
