-- Sets the ready time of the listed pending messages. @delayed is true if @ready_time is in the
-- future. The caller has locked the rows.
-- A parked message (stage 2) stays parked. If it is rescheduled to now, its ready time is set to
-- its create time, which key_promote.sql treats as no delay (D20).
-- Index: primary key.
UPDATE m
SET ready_time = CASE WHEN m.stage = 2 AND @delayed = 0 THEN m.create_time ELSE @ready_time END,
    stage = CASE WHEN m.stage = 2 THEN 2 WHEN @delayed = 1 THEN 1 ELSE 0 END
FROM OPENJSON(@list) WITH (id bigint '$[0]') AS j
INNER LOOP JOIN queuebox.message AS m WITH (ROWLOCK, FORCESEEK, INDEX (message_id)) ON m.id = j.id;
SELECT @@ROWCOUNT AS changed;
