-- Returns a queue's first ordering keys by name. Each row says whether the key has a parked
-- message. It also describes the key's head, or else the dead message that blocks the key. Takes no
-- locks. The result may include uncommitted changes.
-- Indexes: ordering_key_name, message_key, message_head, dead_id.
SELECT sampled.name,
    CAST(CASE WHEN EXISTS (SELECT 1 FROM queuebox.message AS m WITH (NOLOCK, FORCESEEK, INDEX (message_key))
        WHERE m.key_id = sampled.key_id AND m.key_id IS NOT NULL AND m.stage = 2) THEN 1 ELSE 0 END AS bit) AS waiting,
    COALESCE(h.id, d.id) * 2 + 1 AS head, COALESCE(h.create_time, d.create_time) AS create_time,
    COALESCE(h.state, d.state) AS state, h.ready_time
FROM (SELECT TOP (@limit) k.key_id, k.name, k.blocked_by FROM queuebox.ordering_key AS k WITH (NOLOCK, INDEX (ordering_key_name))
    WHERE k.queue_id = @queue_id ORDER BY k.name) AS sampled
OUTER APPLY (SELECT TOP (1) o.id, o.create_time, o.state, o.ready_time FROM queuebox.message AS o WITH (NOLOCK, FORCESEEK, INDEX (message_head))
    WHERE o.key_id = sampled.key_id AND o.key_id IS NOT NULL AND o.stage < 2 ORDER BY o.id) AS h
LEFT JOIN queuebox.dead AS d WITH (NOLOCK, FORCESEEK, INDEX (dead_id)) ON d.id = sampled.blocked_by / 2 AND d.state = 4;
