-- Moves messages whose delay has elapsed to the ready set and gives them the listed ready times.
-- The caller has locked the rows.
-- Index: primary key.
UPDATE m
SET stage = 0, ready_time = j.ready_time
FROM OPENJSON(@list) WITH (id bigint '$[0]', ready_time datetime2(6) '$[1]') AS j
INNER LOOP JOIN queuebox.message AS m WITH (ROWLOCK, FORCESEEK, INDEX (message_id)) ON m.id = j.id
WHERE m.stage = 1;
SELECT @@ROWCOUNT AS changed;
