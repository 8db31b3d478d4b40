-- Returns the times and attributes of the messages at positions $2 of queue $1. Takes no locks.
-- Indexes: message_pkey, completed_pkey, dead_pkey.
SELECT u.position, a.create_time, a.ready_time, a.expire_time, a.attributes
FROM unnest($2::bigint[]) AS u (position) CROSS JOIN LATERAL (
    SELECT m.create_time, m.ready_time, m.expire_time, m.attributes
    FROM queuebox.message m WHERE m.queue_id = $1::bigint AND m.position = u.position
    UNION ALL
    SELECT m.create_time, m.ready_time, m.expire_time, m.attributes
    FROM queuebox.completed m WHERE m.queue_id = $1::bigint AND m.position = u.position
    UNION ALL
    SELECT m.create_time, m.ready_time, m.expire_time, m.attributes
    FROM queuebox.dead m WHERE m.queue_id = $1::bigint AND m.position = u.position
    LIMIT 1
) a
