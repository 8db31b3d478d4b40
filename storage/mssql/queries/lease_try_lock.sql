-- Locks the messages of the listed claims. Locked rows are skipped, so a claim that is not returned
-- may still be held. A later statement checks that the lease has not expired (S13).
-- Index: primary key.
SELECT j.ord, m.lease_end
FROM OPENJSON(@list) WITH (ord int '$[0]', queue_id bigint '$[1]', id bigint '$[2]', token uniqueidentifier '$[3]') AS j
INNER LOOP JOIN queuebox.message AS m WITH (UPDLOCK, READPAST, ROWLOCK, FORCESEEK, INDEX (message_id)) ON m.id = j.id
WHERE m.queue_id = j.queue_id AND m.state = 1 AND m.token = j.token
OPTION (FORCE ORDER, MAXDOP 1)
