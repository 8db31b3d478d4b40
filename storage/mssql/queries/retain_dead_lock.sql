-- Locks the idempotency keys of the listed messages, skipping locked keys. The caller has locked
-- the messages.
-- Indexes: primary keys.
SELECT m.id
FROM OPENJSON(@list) WITH (id bigint '$[0]') AS j
INNER LOOP JOIN queuebox.dead AS m WITH (ROWLOCK, FORCESEEK, INDEX (dead_id)) ON m.id = j.id
INNER LOOP JOIN queuebox.idempotency_key AS k WITH (UPDLOCK, READPAST, ROWLOCK, FORCESEEK, INDEX (idempotency_key_name))
    ON k.queue_id = m.queue_id AND k.name = m.idempotency_key
WHERE m.idempotency_key <> 0x AND k.position / 2 = m.id
OPTION (FORCE ORDER);
