-- Makes the listed messages the heads of their ordering keys. A ready time in the past is advanced
-- to @now (O6). The caller has locked the rows.
-- Index: primary key.
UPDATE m
SET stage = CASE WHEN m.ready_time > @now THEN 1 ELSE 0 END,
    ready_time = CASE WHEN m.ready_time > @now THEN m.ready_time ELSE @now END
FROM OPENJSON(@list) WITH (id bigint '$[0]') AS j
INNER LOOP JOIN queuebox.message AS m WITH (ROWLOCK, FORCESEEK, INDEX (message_id)) ON m.id = j.id;
SELECT @@ROWCOUNT AS changed;
