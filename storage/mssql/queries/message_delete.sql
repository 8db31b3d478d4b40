-- Deletes live messages that this transaction has locked and copied to the completed or dead table.
-- Index: primary key.
DELETE m
FROM OPENJSON(@list) WITH (id bigint '$[0]') AS j
INNER LOOP JOIN queuebox.message AS m WITH (ROWLOCK, FORCESEEK, INDEX (message_id)) ON m.id = j.id;
SELECT @@ROWCOUNT AS changed;
