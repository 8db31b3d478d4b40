-- Returns a queue's first :limit ordering keys in name order. Each row reports whether the key has
-- a parked message. It also describes the key's head or, if there is no head, the dead message that
-- blocks the key. Takes no locks.
-- Indexes: ordering_key_name, message_key, message_head, primary key of dead.
SELECT sampled.name,
    (SELECT 1 FROM message AS m FORCE INDEX (message_key) WHERE m.key_id = sampled.key_id AND m.stage = 2 LIMIT 1) IS NOT NULL AS waiting,
    COALESCE(h.id, d.id) * 2 + 1 AS head, COALESCE(h.create_time, d.create_time) AS create_time,
    COALESCE(h.state, d.state) AS state, h.ready_time
FROM (SELECT k.key_id, k.name, k.blocked_by FROM ordering_key AS k FORCE INDEX (ordering_key_name)
    WHERE k.queue_id = :queue_id ORDER BY k.name LIMIT :limit) AS sampled
LEFT JOIN message AS h FORCE INDEX (message_head) ON h.head_of = sampled.key_id
LEFT JOIN dead AS d FORCE INDEX (PRIMARY) ON d.id = sampled.blocked_by DIV 2 AND d.state = 4
