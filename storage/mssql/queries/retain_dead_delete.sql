-- Deletes the listed rows from the dead table. The caller has locked the rows.
-- Index: primary key.
DELETE m
FROM OPENJSON(@list) WITH (id bigint '$[0]') AS j
INNER LOOP JOIN queuebox.dead AS m WITH (ROWLOCK, FORCESEEK, INDEX (dead_id)) ON m.id = j.id
OPTION (FORCE ORDER);
SELECT @@ROWCOUNT AS changed;
