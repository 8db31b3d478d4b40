-- Deletes the listed pending messages. The caller has locked the rows.
-- Index: primary key.
DELETE m FROM OPENJSON(@list) WITH (id bigint '$[0]') AS j
INNER LOOP JOIN queuebox.message AS m WITH (ROWLOCK, FORCESEEK, INDEX (message_id)) ON m.id = j.id
WHERE m.queue_id = @queue_id
OPTION (FORCE ORDER);
SELECT @@ROWCOUNT AS changed;
