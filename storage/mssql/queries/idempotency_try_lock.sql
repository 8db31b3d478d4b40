-- Locks the listed idempotency keys that exist. Unlike idempotency_lock.sql, it fails at once if
-- any of them is already locked, so that one locked key cannot delay a batch of requests (E6).
-- Index: primary key.
SELECT k.queue_id, k.name, k.position, k.content_hash
FROM OPENJSON(@list) WITH (queue_id bigint '$[0]', name varbinary(max) '$[1]') AS j
INNER LOOP JOIN queuebox.idempotency_key AS k WITH (UPDLOCK, ROWLOCK, NOWAIT, FORCESEEK, INDEX (idempotency_key_name))
    ON k.queue_id = j.queue_id AND k.name = CAST(j.name AS varbinary(255))
OPTION (FORCE ORDER, MAXDOP 1)
