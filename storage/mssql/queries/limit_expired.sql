-- Locks and returns the listed messages whose lease has expired. Skips locked rows, because another
-- transaction may be renewing or settling them.
-- Index: message_id.
SELECT m.id
FROM OPENJSON(@list) WITH (id bigint '$[0]') AS j
INNER LOOP JOIN queuebox.message AS m WITH (UPDLOCK, READPAST, ROWLOCK, FORCESEEK, INDEX (message_id)) ON m.id = j.id
WHERE m.state = 1 AND m.lease_end <= {{now}};
