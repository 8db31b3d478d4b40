-- Locks the listed messages and returns the outcomes that client transactions recorded on them
-- (their settlement marks). Skips locked rows.
-- Index: primary key.
SELECT m.id, m.create_time, m.key_id, CAST(CASE WHEN m.stage < 2 THEN 1 ELSE 0 END AS bit) AS head, m.state, m.outcome, m.settle_time, m.mark_delay_us,
    COALESCE(m.mark_dead_reason, 0) AS dead_reason
FROM OPENJSON(@list) WITH (id bigint '$[0]', queue_id bigint '$[1]') AS j
INNER LOOP JOIN queuebox.message AS m WITH (UPDLOCK, READPAST, ROWLOCK, FORCESEEK, INDEX (message_id)) ON m.id = j.id
WHERE m.queue_id = j.queue_id
OPTION (FORCE ORDER)
