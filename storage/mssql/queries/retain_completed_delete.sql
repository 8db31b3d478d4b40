-- Deletes the listed completed messages. The caller has locked the rows.
-- Index: primary key.
DELETE m
FROM OPENJSON(@list) WITH (id bigint '$[0]') AS j
INNER LOOP JOIN queuebox.completed AS m WITH (ROWLOCK, FORCESEEK, INDEX (completed_id)) ON m.id = j.id
OPTION (FORCE ORDER);
SELECT @@ROWCOUNT AS changed;
