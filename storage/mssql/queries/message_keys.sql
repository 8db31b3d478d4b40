-- Returns the ordering keys of the listed live messages. It needs no locks: a message never changes
-- its ordering key, and the caller rechecks the message after locking the key.
-- Indexes: primary keys.
SELECT m.id, k.key_id, k.queue_id, k.name
FROM OPENJSON(@list) WITH (queue_id bigint '$[0]', id bigint '$[1]') AS j
INNER LOOP JOIN queuebox.message AS m WITH (NOLOCK, FORCESEEK, INDEX (message_id))
    ON m.id = j.id AND m.queue_id = j.queue_id
INNER LOOP JOIN queuebox.ordering_key AS k WITH (NOLOCK, FORCESEEK, INDEX (ordering_key_key)) ON k.key_id = m.key_id
OPTION (FORCE ORDER)
