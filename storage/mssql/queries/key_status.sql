-- Returns, for each listed ordering key:
--   - the position of the dead message that blocked it, and whether that block still applies
--   - its head, and whether the head has no active lease
--   - its first parked message
-- Never waits for locks. The caller must lock the ordering key first, or lock it later and recheck
-- the result. Adding, finishing or parking a message requires that lock, but claiming one does not.
-- A concurrent claim can cause two harmless errors:
--   - The head is reported as having no lease. key_heads.sql then skips its locked row.
--   - The head is missed. The unique index message_head then rejects a second head, and
--     key_delete.sql keeps the ordering key.
-- Indexes: primary keys, message_head, message_key.
SELECT k.key_id, k.queue_id, k.blocked_by,
    CAST(CASE WHEN k.blocked_by IS NOT NULL
        AND EXISTS (SELECT 1 FROM queuebox.queue AS q WITH (NOLOCK, FORCESEEK, INDEX (queue_key))
            WHERE q.queue_id = k.queue_id AND q.ordering_mode = 2)
        AND EXISTS (SELECT 1 FROM queuebox.dead AS d WITH (NOLOCK, FORCESEEK, INDEX (dead_id))
            WHERE d.id = k.blocked_by / 2 AND d.state = 4) THEN 1 ELSE 0 END AS bit) AS blocked,
    h.id AS head,
    CAST(CASE WHEN h.id IS NULL THEN 0
        WHEN NOT EXISTS (SELECT 1 FROM queuebox.message AS o WITH (READPAST, READCOMMITTEDLOCK, ROWLOCK, FORCESEEK, INDEX (message_id))
            WHERE o.id = h.id AND (o.state = 3 OR (o.state = 1 AND o.lease_end > {{now}}))) THEN 1
        ELSE 0 END AS bit) AS pending,
    p.id AS parked
FROM OPENJSON(@list) WITH (key_id bigint '$[0]') AS j
INNER LOOP JOIN queuebox.ordering_key AS k WITH (NOLOCK, FORCESEEK, INDEX (ordering_key_key)) ON k.key_id = j.key_id
OUTER APPLY (SELECT TOP (1) m.id FROM queuebox.message AS m WITH (NOLOCK, FORCESEEK, INDEX (message_head))
    WHERE m.key_id = k.key_id AND m.key_id IS NOT NULL AND m.stage < 2 ORDER BY m.id) AS h
OUTER APPLY (SELECT TOP (1) m.id FROM queuebox.message AS m WITH (NOLOCK, FORCESEEK, INDEX (message_key))
    WHERE m.key_id = k.key_id AND m.key_id IS NOT NULL AND m.stage = 2 ORDER BY m.id) AS p
