-- Deletes unused ordering keys. The caller has locked the keys. The statement checks again that a
-- key has no messages, because key_status.sql can miss a message that is being claimed (O1).
-- Indexes: primary key, message_key.
DELETE k
FROM OPENJSON(@list) WITH (key_id bigint '$[0]') AS j
INNER LOOP JOIN queuebox.ordering_key AS k WITH (ROWLOCK, FORCESEEK, INDEX (ordering_key_key)) ON k.key_id = j.key_id
WHERE NOT EXISTS (SELECT 1 FROM queuebox.message AS m WITH (NOLOCK, FORCESEEK, INDEX (message_key))
    WHERE m.key_id = k.key_id AND m.key_id IS NOT NULL);
SELECT @@ROWCOUNT AS changed;
