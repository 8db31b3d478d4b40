-- Ingests incoming rows ($1 transaction ids, $2 sequence numbers) that have no idempotency or
-- ordering key, skipping locked ones. Positions follow the row order, and a ready time in the past
-- becomes now. A missing queue violates NOT NULL on max_attempts.
-- Indexes: incoming_pkey, queue_pkey.
WITH clock AS MATERIALIZED (SELECT clock_timestamp() AS now),
locked AS MATERIALIZED (
    SELECT i.xid, i.seq
    FROM unnest($1::text[], $2::bigint[]) AS u (xid, seq)
    JOIN queuebox.incoming i ON i.xid = u.xid::xid8 AND i.seq = u.seq AND i.refused IS NULL
    FOR UPDATE OF i SKIP LOCKED
),
deleted AS (
    DELETE FROM queuebox.incoming i USING locked h
    WHERE i.xid = h.xid AND i.seq = h.seq AND i.refused IS NULL
    RETURNING i.*
),
inserted AS (
    INSERT INTO queuebox.message ({{content_columns}},
        queue_id, position, ready_time, create_time, expire_time, priority, max_attempts, payload_bytes,
        wire_bytes, stage, payload)
    SELECT {{content_columns "g"}},
        g.queue_id, nextval('queuebox.message_position'), g.ready_time, g.create_time, g.expire_time,
        g.priority,
        (SELECT CASE WHEN g.max_attempts > 0 THEN g.max_attempts ELSE q.max_attempts END
            FROM queuebox.queue q WHERE q.queue_id = g.queue_id),
        octet_length(g.payload), g.wire_bytes, CASE WHEN g.ready_time > g.now THEN 1 ELSE 0 END, g.payload
    FROM (
        SELECT g.*, clock.now, greatest(clock.now, {{delay_end}}) AS ready_time
        FROM deleted g CROSS JOIN clock
        ORDER BY g.xid, g.seq
    ) g
    RETURNING queue_id, ready_time
)
SELECT clock.now, p.queue_id, p.ready_time, p.inserted
FROM clock LEFT JOIN (
    SELECT queue_id, min(ready_time) AS ready_time, count(*) AS inserted FROM inserted GROUP BY queue_id
) p ON true
