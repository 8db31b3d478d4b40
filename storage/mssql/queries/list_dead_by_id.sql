-- Returns the listed dead and cancelled messages that are still retained and match the filter.
-- Index: primary key.
{{snapshot_read}}
SELECT {{finished_columns}},
    m.state, m.dead_reason, CAST(NULL AS varbinary(max)) AS result, CASE WHEN @payload = 1 THEN m.payload END AS payload
FROM OPENJSON(@list) WITH (id bigint '$[0]') AS j
INNER LOOP JOIN queuebox.dead AS m WITH (FORCESEEK, INDEX (dead_id)) ON m.id = j.id
INNER LOOP JOIN queuebox.queue AS q WITH (FORCESEEK, INDEX (queue_key)) ON q.queue_id = m.queue_id
WHERE m.queue_id = @queue_id
    AND {{retained_dead}}
    AND {{filter_dead}};
SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
