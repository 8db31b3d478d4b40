-- Returns the listed messages that an idempotency key still refers to (E5). Takes no locks.
-- Indexes: primary keys.
SELECT m.id
FROM OPENJSON(@list) WITH (id bigint '$[0]') AS j
INNER LOOP JOIN queuebox.completed AS m WITH (NOLOCK, FORCESEEK, INDEX (completed_id)) ON m.id = j.id
INNER LOOP JOIN queuebox.idempotency_key AS k WITH (NOLOCK, FORCESEEK, INDEX (idempotency_key_name))
    ON k.queue_id = m.queue_id AND k.name = m.idempotency_key
WHERE m.idempotency_key <> 0x AND k.position / 2 = m.id
OPTION (FORCE ORDER);
