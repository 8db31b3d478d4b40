-- Returns a queue's first ordering keys by name. Each row says whether the key has a parked
-- message. It also describes the key's head, or else the dead message that blocks it. Takes no locks.
-- Indexes: ordering_key_name_key, message_parked, message_head, dead_pkey.
SELECT k.name, (SELECT 1 FROM queuebox.message m WHERE m.key_id = k.key_id AND m.stage = 2 LIMIT 1) IS NOT NULL,
    coalesce(h.position, d.position), coalesce(h.create_time, d.create_time), coalesce(h.state, d.state), h.ready_time
FROM (
    SELECT o.key_id, o.name, o.blocked_by FROM queuebox.ordering_key o WHERE o.queue_id = $1::bigint ORDER BY o.name LIMIT $2::bigint
) k
LEFT JOIN LATERAL (
    SELECT m.position, m.create_time, m.state, m.ready_time FROM queuebox.message m WHERE m.key_id = k.key_id AND m.stage < 2 LIMIT 1
) h ON true
LEFT JOIN LATERAL (
    SELECT x.position, x.create_time, x.state FROM queuebox.dead x WHERE x.queue_id = $1 AND x.position = k.blocked_by LIMIT 1
) d ON d.state = 4
