-- Locks the messages of the listed claims before they are undone (C15). Fails if a row is locked.
-- Skipping the row would leave a lease that no worker holds, and waiting could deadlock with a
-- retry of the claim.
-- Index: primary key.
SELECT j.ord, m.lease_end
FROM OPENJSON(@list) WITH (ord int '$[0]', queue_id bigint '$[1]', id bigint '$[2]', token uniqueidentifier '$[3]') AS j
INNER LOOP JOIN queuebox.message AS m WITH (UPDLOCK, ROWLOCK, NOWAIT, FORCESEEK, INDEX (message_id)) ON m.id = j.id
WHERE m.queue_id = j.queue_id AND m.state = 1 AND m.token = j.token
OPTION (FORCE ORDER, MAXDOP 1)
