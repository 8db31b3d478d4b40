-- Returns the create time and API state of each listed message that is live, or finished but
-- still retained. Live rows are read with NOLOCK, so their state may be uncommitted. The message
-- table is read again at the end, because a concurrent redrive moves a row from the dead table
-- back to the message table.
-- Indexes: primary keys.
SELECT m.id, m.create_time, CASE WHEN m.state <> 3 THEN m.state WHEN m.outcome = 1 THEN 2 WHEN m.outcome = 3 THEN 4
    WHEN m.outcome = 5 THEN 5 ELSE 0 END AS state
FROM OPENJSON(@list) WITH (queue_id bigint '$[0]', id bigint '$[1]') AS j
INNER LOOP JOIN queuebox.message AS m WITH (NOLOCK, FORCESEEK, INDEX (message_id))
    ON m.id = j.id AND m.queue_id = j.queue_id
UNION ALL
SELECT m.id, m.create_time, 2
FROM OPENJSON(@list) WITH (queue_id bigint '$[0]', id bigint '$[1]') AS j
INNER LOOP JOIN queuebox.completed AS m WITH (READCOMMITTEDLOCK, FORCESEEK, INDEX (completed_id))
    ON m.id = j.id AND m.queue_id = j.queue_id
INNER LOOP JOIN queuebox.queue AS q WITH (NOLOCK, FORCESEEK, INDEX (queue_key)) ON q.queue_id = m.queue_id
WHERE {{retained_completed}}
UNION ALL
SELECT m.id, m.create_time, m.state
FROM OPENJSON(@list) WITH (queue_id bigint '$[0]', id bigint '$[1]') AS j
INNER LOOP JOIN queuebox.dead AS m WITH (READCOMMITTEDLOCK, FORCESEEK, INDEX (dead_id))
    ON m.id = j.id AND m.queue_id = j.queue_id
INNER LOOP JOIN queuebox.queue AS q WITH (NOLOCK, FORCESEEK, INDEX (queue_key)) ON q.queue_id = m.queue_id
WHERE {{retained_dead}}
UNION ALL
SELECT m.id, m.create_time, CASE WHEN m.state <> 3 THEN m.state WHEN m.outcome = 1 THEN 2 WHEN m.outcome = 3 THEN 4
    WHEN m.outcome = 5 THEN 5 ELSE 0 END
FROM OPENJSON(@list) WITH (queue_id bigint '$[0]', id bigint '$[1]') AS j
INNER LOOP JOIN queuebox.message AS m WITH (NOLOCK, FORCESEEK, INDEX (message_id))
    ON m.id = j.id AND m.queue_id = j.queue_id
OPTION (FORCE ORDER, MAXDOP 1)
