-- Deletes the idempotency keys of the listed messages (E5). The caller has locked both the messages
-- and the keys.
-- Indexes: primary keys.
DELETE k
FROM OPENJSON(@list) WITH (id bigint '$[0]') AS j
INNER LOOP JOIN queuebox.completed AS m WITH (ROWLOCK, FORCESEEK, INDEX (completed_id)) ON m.id = j.id
INNER LOOP JOIN queuebox.idempotency_key AS k WITH (ROWLOCK, FORCESEEK, INDEX (idempotency_key_name))
    ON k.queue_id = m.queue_id AND k.name = m.idempotency_key
WHERE m.idempotency_key <> 0x AND k.position / 2 = m.id
OPTION (FORCE ORDER);
SELECT @@ROWCOUNT AS changed;
