-- Returns each listed claim that may have ended or whose message has a cancellation request. A
-- claim may have ended if its message is no longer processing, has a different token or is locked
-- by another transaction.
-- Index: primary key.
SELECT j.ord, m.cancel_requested
FROM OPENJSON(@list) WITH (ord int '$[0]', queue_id bigint '$[1]', id bigint '$[2]', token uniqueidentifier '$[3]') AS j
LEFT OUTER LOOP JOIN queuebox.message AS m WITH (READPAST, READCOMMITTEDLOCK, ROWLOCK, FORCESEEK, INDEX (message_id))
    ON m.id = j.id AND m.queue_id = j.queue_id AND m.state = 1 AND m.token = j.token
WHERE m.id IS NULL OR m.cancel_requested = 1
OPTION (FORCE ORDER)
