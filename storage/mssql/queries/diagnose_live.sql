-- Looks up each listed claim in the message table, so that the caller can explain why an operation
-- on the claim was rejected. Returns the message's state, its settlement mark and whether its token
-- matches the claim's. The statement never waits. If another transaction is writing a row, it
-- reports the row as locked instead.
-- Index: primary key.
SELECT j.i, o.create_time, o.key_id, CAST(CASE WHEN m.id IS NULL THEN 1 ELSE 0 END AS bit) AS locked,
    COALESCE(m.state, 0) AS state, CAST(CASE WHEN m.token = j.token THEN 1 ELSE 0 END AS bit) AS token_matches,
    COALESCE(m.attempt, 0) AS attempt, m.outcome, m.mark_action, m.mark_dead_reason, m.settle_time, m.mark_delay_us
FROM OPENJSON(@list) WITH (i int '$[0]', queue_id bigint '$[1]', id bigint '$[2]', token uniqueidentifier '$[3]') AS j
INNER LOOP JOIN queuebox.message AS o WITH (NOLOCK, FORCESEEK, INDEX (message_id))
    ON o.id = j.id AND o.queue_id = j.queue_id
LEFT OUTER LOOP JOIN queuebox.message AS m WITH (READPAST, READCOMMITTEDLOCK, ROWLOCK, FORCESEEK, INDEX (message_id))
    ON m.id = j.id
OPTION (FORCE ORDER)
