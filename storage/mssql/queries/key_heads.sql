-- Locks the listed messages, such as the old and new heads of ordering keys. Returns each
-- message's stage and whether the message is free, meaning that it is pending or its lease has
-- expired. Skips locked rows. The clock is fixed at the start of the statement, which is accurate
-- enough because the statement never waits.
-- Index: primary key.
SELECT m.id, m.stage,
    CAST(CASE WHEN m.state = 0 OR (m.state = 1 AND m.lease_end <= {{now}}) THEN 1 ELSE 0 END AS bit) AS free,
    {{now}} AS now
FROM OPENJSON(@list) WITH (id bigint '$[0]') AS j
INNER LOOP JOIN queuebox.message AS m WITH (UPDLOCK, READPAST, ROWLOCK, FORCESEEK, INDEX (message_id)) ON m.id = j.id
OPTION (FORCE ORDER)
