-- Returns the listed idempotency keys that still refer to their messages, whether locked or not.
-- Purge skips a message whose key it could not lock.
-- Index: primary key.
SELECT k.position
FROM OPENJSON(@list) WITH (queue_id bigint '$[0]', name varbinary(max) '$[1]', position bigint '$[2]') AS j
INNER LOOP JOIN queuebox.idempotency_key AS k WITH (NOLOCK, FORCESEEK, INDEX (idempotency_key_name))
    ON k.queue_id = j.queue_id AND k.name = CAST(j.name AS varbinary(255))
WHERE k.position = j.position
OPTION (FORCE ORDER)
