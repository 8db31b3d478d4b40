-- Locks the messages of the listed claims and returns the columns needed to choose each
-- settlement's outcome. Skips locked rows. The clock is the statement's start time, so the later
-- statement that applies the settlement checks the lease again (S13).
-- Index: primary key.
SELECT j.i, {{now}} AS now, m.lease_end, m.key_id, CAST(CASE WHEN m.stage < 2 THEN 1 ELSE 0 END AS bit) AS head,
    m.cancel_requested, CAST(CASE WHEN m.expire_time <= {{now}} THEN 1 ELSE 0 END AS bit) AS expired,
    m.attempt, m.max_attempts
FROM OPENJSON(@list) WITH (i int '$[0]', queue_id bigint '$[1]', id bigint '$[2]', token uniqueidentifier '$[3]') AS j
INNER LOOP JOIN queuebox.message AS m WITH (UPDLOCK, READPAST, ROWLOCK, FORCESEEK, INDEX (message_id))
    ON m.id = j.id AND m.queue_id = j.queue_id
WHERE m.state = 1 AND m.token = j.token
OPTION (FORCE ORDER)
