-- Deletes the settlement history of purged messages.
-- Index: primary key.
DELETE m FROM OPENJSON(@list) WITH (id bigint '$[0]') AS j
INNER LOOP JOIN queuebox.settlement AS m WITH (ROWLOCK, FORCESEEK, INDEX (settlement_key)) ON m.id = j.id
WHERE m.queue_id = @queue_id
OPTION (FORCE ORDER);
SELECT @@ROWCOUNT AS changed;
