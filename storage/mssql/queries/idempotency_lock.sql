-- Locks the listed idempotency keys that exist. To avoid deadlocks, every caller must sort the list
-- in the same order. If an open transaction has inserted one of the keys, the statement waits for
-- it (E6). No range lock is taken for a missing key, so inserts of adjacent keys are not blocked.
-- Index: primary key.
SELECT k.queue_id, k.name, k.position, k.content_hash
FROM OPENJSON(@list) WITH (queue_id bigint '$[0]', name varbinary(max) '$[1]') AS j
INNER LOOP JOIN queuebox.idempotency_key AS k WITH (UPDLOCK, ROWLOCK, FORCESEEK, INDEX (idempotency_key_name))
    ON k.queue_id = j.queue_id AND k.name = CAST(j.name AS varbinary(255))
OPTION (FORCE ORDER, MAXDOP 1)
