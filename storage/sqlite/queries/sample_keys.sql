-- Returns a queue's first ordering keys by name. Each row says whether the key has a parked
-- message. The row also describes the key's head or, if there is no head, the dead message that
-- blocks the key. Takes no locks.
-- Indexes: unique (queue_id, name), message_key, message_head, primary key of dead.
SELECT k.name, EXISTS (SELECT 1 FROM message AS m WHERE m.key_id = k.key_id AND m.stage = 2),
    COALESCE(h.id, d.id) * 2 + 1 AS head, COALESCE(h.create_time, d.create_time) AS create_time,
    COALESCE(h.state, d.state) AS state, h.ready_time
FROM ordering_key AS k
LEFT JOIN message AS h INDEXED BY message_head ON h.key_id = k.key_id AND h.stage < 2
LEFT JOIN dead AS d ON d.id = k.blocked_by >> 1 AND d.state = 4
WHERE k.queue_id = :queue_id
ORDER BY k.name LIMIT :limit
