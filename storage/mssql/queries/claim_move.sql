-- Puts messages whose delay or lease has ended into the ready set, at the listed ready times.
-- The caller has locked the rows.
-- Index: primary key.
UPDATE m
SET stage = 0, ready_time = j.ready_time
FROM OPENJSON(@list) WITH (id bigint '$[0]', ready_time datetime2(6) '$[1]') AS j
INNER LOOP JOIN queuebox.message AS m WITH (ROWLOCK, FORCESEEK, INDEX (message_id)) ON m.id = j.id
WHERE m.stage < 2;
SELECT @@ROWCOUNT AS changed;
