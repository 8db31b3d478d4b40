-- Makes the listed messages the heads of their ordering keys. A ready time in the past is advanced
-- to @now (O6). The caller has locked the rows.
-- A promoted message stays delayed only if its ready time is after both the current time and its
-- create time. The second condition avoids a false delay after the clock is set back (D20).
-- Index: primary key.
UPDATE m
SET stage = CASE WHEN m.ready_time > @now AND m.ready_time > m.create_time THEN 1 ELSE 0 END,
    ready_time = CASE WHEN m.ready_time > @now AND m.ready_time > m.create_time THEN m.ready_time ELSE @now END
FROM OPENJSON(@list) WITH (id bigint '$[0]') AS j
INNER LOOP JOIN queuebox.message AS m WITH (ROWLOCK, FORCESEEK, INDEX (message_id)) ON m.id = j.id;
SELECT @@ROWCOUNT AS changed;
