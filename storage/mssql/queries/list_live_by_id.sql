-- Returns the listed live messages that match the filter.
-- Index: primary key.
{{snapshot_read}}
SELECT {{message_columns}},
    CASE WHEN @payload = 1 THEN m.payload END AS payload, {{mark_columns}}, m.stage
FROM OPENJSON(@list) WITH (id bigint '$[0]') AS j
INNER LOOP JOIN queuebox.message AS m WITH (FORCESEEK, INDEX (message_id)) ON m.id = j.id
WHERE m.queue_id = @queue_id
    AND {{filter_live}};
SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
