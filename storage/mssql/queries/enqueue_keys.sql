-- Reports, for each ordering key, whether a new message must be parked (held back from delivery)
-- because the key has a live message or is blocked by a dead message (O7). The caller has locked
-- the ordering keys in an earlier statement, so no other transaction can add or finish their
-- messages. A claim needs no such lock, but it never changes the index message_key. NOLOCK is
-- therefore safe, and it avoids waiting for rows that claim transactions have locked.
-- Indexes: primary keys, message_key.
SELECT k.key_id,
    CAST(CASE WHEN EXISTS (SELECT 1 FROM queuebox.message AS m WITH (NOLOCK, FORCESEEK, INDEX (message_key))
        WHERE m.key_id = k.key_id AND m.key_id IS NOT NULL) THEN 1
        WHEN k.blocked_by IS NULL THEN 0
        WHEN EXISTS (SELECT 1 FROM queuebox.queue AS q WITH (NOLOCK, FORCESEEK, INDEX (queue_key))
                WHERE q.queue_id = k.queue_id AND q.ordering_mode = 2)
            AND EXISTS (SELECT 1 FROM queuebox.dead AS d WITH (NOLOCK, FORCESEEK, INDEX (dead_id))
                WHERE d.id = k.blocked_by / 2 AND d.queue_id = k.queue_id AND d.state = 4) THEN 1
        ELSE 0 END AS bit) AS behind
FROM OPENJSON(@list) WITH (key_id bigint '$[0]') AS j
INNER LOOP JOIN queuebox.ordering_key AS k WITH (FORCESEEK, INDEX (ordering_key_key)) ON k.key_id = j.key_id
