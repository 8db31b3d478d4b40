-- Looks up the message of each listed claim among the finished messages that are still retained.
-- Returns the message's final state and whether the token matches the message's last claim. If
-- another transaction is writing a row, the statement waits for that transaction to end.
-- Indexes: primary keys.
SELECT j.i, m.create_time, CAST(CASE WHEN m.ordering_key = 0x THEN 0 ELSE 1 END AS bit) AS keyed, 2 AS state, CAST(CASE WHEN m.token = j.token THEN 1 ELSE 0 END AS bit) AS token_matches,
    1 AS action, 0 AS dead_reason, m.finish_time, m.follow_ups
FROM OPENJSON(@list) WITH (i int '$[0]', queue_id bigint '$[1]', id bigint '$[2]', token uniqueidentifier '$[3]') AS j
INNER LOOP JOIN queuebox.completed AS m WITH (READCOMMITTEDLOCK, FORCESEEK, INDEX (completed_id))
    ON m.id = j.id AND m.queue_id = j.queue_id
INNER LOOP JOIN queuebox.queue AS q WITH (NOLOCK, FORCESEEK, INDEX (queue_key)) ON q.queue_id = m.queue_id
WHERE {{retained_completed}}
UNION ALL
SELECT j.i, m.create_time, CAST(CASE WHEN m.ordering_key = 0x THEN 0 ELSE 1 END AS bit), m.state, CAST(CASE WHEN m.token = j.token THEN 1 ELSE 0 END AS bit),
    m.action, m.dead_reason, m.finish_time, NULL
FROM OPENJSON(@list) WITH (i int '$[0]', queue_id bigint '$[1]', id bigint '$[2]', token uniqueidentifier '$[3]') AS j
INNER LOOP JOIN queuebox.dead AS m WITH (READCOMMITTEDLOCK, FORCESEEK, INDEX (dead_id))
    ON m.id = j.id AND m.queue_id = j.queue_id
INNER LOOP JOIN queuebox.queue AS q WITH (NOLOCK, FORCESEEK, INDEX (queue_key)) ON q.queue_id = m.queue_id
WHERE {{retained_dead}}
OPTION (FORCE ORDER)
