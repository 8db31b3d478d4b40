-- Records the dead message that blocks each ordering key. If a key is already blocked, blocked_by
-- keeps the greater position. The caller has locked the keys.
-- Index: primary key.
UPDATE k
SET blocked_by = j.position
FROM OPENJSON(@list) WITH (key_id bigint '$[0]', position bigint '$[1]') AS j
INNER LOOP JOIN queuebox.ordering_key AS k WITH (ROWLOCK, FORCESEEK, INDEX (ordering_key_key)) ON k.key_id = j.key_id
WHERE k.blocked_by IS NULL OR k.blocked_by < j.position;
SELECT @@ROWCOUNT AS changed;
