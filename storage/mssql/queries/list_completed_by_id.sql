-- Returns the listed completed messages that are still retained and match the filter.
-- Index: primary key.
{{snapshot_read}}
SELECT {{finished_columns}},
    2 AS state, 0 AS dead_reason, CASE WHEN @payload = 1 THEN m.result END AS result,
    CASE WHEN @payload = 1 THEN m.payload END AS payload
FROM OPENJSON(@list) WITH (id bigint '$[0]') AS j
INNER LOOP JOIN queuebox.completed AS m WITH (FORCESEEK, INDEX (completed_id)) ON m.id = j.id
INNER LOOP JOIN queuebox.queue AS q WITH (FORCESEEK, INDEX (queue_key)) ON q.queue_id = m.queue_id
WHERE m.queue_id = @queue_id
    AND {{retained_completed}}
    AND {{filter_completed}};
SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
