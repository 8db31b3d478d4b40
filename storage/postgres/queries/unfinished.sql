-- Returns the listed messages ($1 queue ids, $2 positions) that are pending or processing in an
-- existing queue. The first column is the message's 0-based index in the list. Takes no locks.
-- Indexes: message_pkey, queue_pkey.
SELECT u.n - 1, m.create_time, m.state
FROM unnest($1::bigint[], $2::bigint[]) WITH ORDINALITY AS u (queue_id, position, n)
CROSS JOIN LATERAL (
    -- LIMIT forces one index lookup per message.
    SELECT m.create_time, m.state FROM queuebox.message m
    WHERE m.queue_id = u.queue_id AND m.position = u.position LIMIT 1
) m
WHERE m.state IN (0, 1) AND (SELECT true FROM queuebox.queue q WHERE q.queue_id = u.queue_id)
