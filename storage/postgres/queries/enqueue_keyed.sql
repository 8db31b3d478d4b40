-- Like enqueue.sql, but for messages with idempotency keys. This transaction has already reserved
-- the keys and assigned the positions with enqueue_keys.sql. It has also read the clock ($14),
-- because the create time is part of the message ids.
-- Index: queue_pkey.
WITH clock AS MATERIALIZED (SELECT $14::timestamptz AS now),
item AS (
    SELECT u.*, clock.now,
        greatest(clock.now, coalesce(u.available_time, clock.now + u.delay_us * interval '1 microsecond')) AS ready_time
    FROM clock, unnest($1::bigint[], $2::bytea[], $3::text[], $4::text[], $5::integer[], $6::bigint[],
        $7::timestamptz[], $8::integer[], $9::timestamptz[], $10::integer[], $11::text[], $12::bigint[], $13::text[])
        WITH ORDINALITY AS u (queue_id, payload, content_type, attributes, priority, delay_us,
        available_time, max_attempts, expire_time, wire_bytes, metadata, position, idempotency_key, ord)
    ORDER BY u.ord
)
INSERT INTO queuebox.message (queue_id, position, ready_time, create_time, expire_time, priority,
    max_attempts, payload_bytes, wire_bytes, stage, {{content_columns}}, payload, idempotency_key)
SELECT i.queue_id, i.position, i.ready_time, i.now, i.expire_time, i.priority,
    (SELECT CASE WHEN i.max_attempts > 0 THEN i.max_attempts ELSE q.max_attempts END
        FROM queuebox.queue q WHERE q.queue_id = i.queue_id),
    length(i.payload), i.wire_bytes, CASE WHEN i.ready_time > i.now THEN 1 ELSE 0 END,
    i.content_type, i.attributes::jsonb, i.metadata, i.payload, nullif(i.idempotency_key, '')
FROM item i
RETURNING position, ready_time, create_time
