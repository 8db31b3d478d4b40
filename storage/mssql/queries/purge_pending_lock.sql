-- Locks the listed messages that are still pending and still match the filter, and returns their
-- idempotency and ordering keys. Skips locked rows.
-- Indexes: primary keys.
SELECT m.id, m.create_time, m.idempotency_key,
    COALESCE((SELECT k.name FROM queuebox.ordering_key AS k WITH (NOLOCK, FORCESEEK, INDEX (ordering_key_key))
        WHERE k.key_id = m.key_id), 0x) AS ordering_key
FROM OPENJSON(@list) WITH (id bigint '$[0]') AS j
INNER LOOP JOIN queuebox.message AS m WITH (UPDLOCK, READPAST, ROWLOCK, FORCESEEK, INDEX (message_id)) ON m.id = j.id
WHERE m.queue_id = @queue_id AND m.state = 0
  AND {{filter_live}}
OPTION (FORCE ORDER)
