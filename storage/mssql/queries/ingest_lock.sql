-- Locks and returns the listed rows of the incoming table, skipping those that another replica is
-- processing.
-- Index: primary key.
SELECT i.id, i.queue_id, i.create_time, i.delay_us, i.available_time, i.expire_time, i.priority, i.max_attempts,
    i.idempotency_key, i.ordering_key, i.wire_bytes, {{content_columns "i"}}, i.payload
FROM OPENJSON(@list) WITH (id bigint '$[0]') AS j
INNER LOOP JOIN queuebox.incoming AS i WITH (UPDLOCK, READPAST, ROWLOCK, FORCESEEK, INDEX (incoming_id)) ON i.id = j.id
WHERE i.refused IS NULL
OPTION (FORCE ORDER)
