-- Ingests locked incoming rows ($1 transaction ids, $2 sequence numbers) that have ordering or
-- idempotency keys, and gives them the positions $3. $4 says what to do with each row: 1 inserts
-- the message, 2 drops it as a duplicate, and 3 dead-letters it because it reuses an idempotency
-- key with different content (E3).
--
-- The caller has locked the ordering keys and runs promote.sql afterward. Messages are parked as
-- in enqueue_ordered.sql. In a BLOCK_ON_DEAD queue, a dead message that would have been the head
-- blocks its ordering key (O7).
--
-- The statement fails with a NOT NULL violation on stage if an ordering key is missing or not
-- locked, and on max_attempts if a queue is missing.
--
-- A parked message with no delay is stored with ready_time = create_time (see promote.sql).
--
-- Indexes: incoming_pkey, queue_pkey, ordering_key_name_key, message_head, message_parked,
-- dead_pkey.
WITH clock AS MATERIALIZED (SELECT clock_timestamp() AS now),
locked AS MATERIALIZED (
    SELECT string_to_array(current_setting('queuebox.keys', true), ',')::bigint[] AS ids
),
deleted AS (
    DELETE FROM queuebox.incoming i
    USING unnest($1::text[], $2::bigint[], $3::bigint[], $4::smallint[]) AS u (xid, seq, position, disposition)
    WHERE i.xid = u.xid::xid8 AND i.seq = u.seq AND i.refused IS NULL
    RETURNING i.*, u.position, u.disposition
),
item AS MATERIALIZED (
    SELECT g.*, clock.now, k.key_id, k.tid,
        greatest(clock.now, {{delay_end}}) AS ready_time,
        k.taken OR row_number() OVER (PARTITION BY k.key_id ORDER BY g.position) > 1 AS parked,
        (SELECT CASE WHEN g.max_attempts > 0 THEN g.max_attempts ELSE q.max_attempts END
            FROM queuebox.queue q WHERE q.queue_id = g.queue_id) AS attempts
    FROM deleted g CROSS JOIN clock
    LEFT JOIN LATERAL (
        SELECT k.ctid AS tid, k.key_id,
            EXISTS (SELECT 1 FROM queuebox.message m WHERE m.key_id = k.key_id AND m.stage < 2)
            OR EXISTS (SELECT 1 FROM queuebox.message m WHERE m.key_id = k.key_id AND m.stage = 2)
            OR CASE WHEN k.blocked_by IS NULL THEN false ELSE coalesce(
                (SELECT q.ordering_mode = 2 FROM queuebox.queue q WHERE q.queue_id = k.queue_id)
                AND (SELECT d.state = 4 FROM queuebox.dead d WHERE d.queue_id = k.queue_id AND d.position = k.blocked_by),
                false) END AS taken
        FROM queuebox.ordering_key k
        WHERE k.queue_id = g.queue_id AND k.name = g.ordering_key COLLATE "C"
          AND k.key_id = ANY ((SELECT l.ids FROM locked l)::bigint[])
        LIMIT 1
    ) k ON g.ordering_key IS NOT NULL
    WHERE g.disposition <> 2
    ORDER BY g.position
),
inserted AS (
    INSERT INTO queuebox.message ({{content_columns}},
        queue_id, position, key_id, ready_time, create_time, expire_time, priority, max_attempts,
        payload_bytes, wire_bytes, stage, payload, idempotency_key)
    SELECT {{content_columns "i"}},
        i.queue_id, i.position, i.key_id,
        CASE WHEN i.key_id IS NOT NULL AND i.parked AND i.ready_time = i.now THEN i.create_time ELSE i.ready_time END,
        i.create_time, i.expire_time, i.priority, i.attempts,
        octet_length(i.payload), i.wire_bytes,
        CASE WHEN i.ordering_key IS NOT NULL AND i.key_id IS NULL THEN NULL
            WHEN i.ordering_key IS NOT NULL AND i.parked THEN 2
            WHEN i.ready_time > i.now THEN 1 ELSE 0 END,
        i.payload, i.idempotency_key
    FROM item i
    WHERE i.disposition = 1
    RETURNING queue_id, ready_time
),
dead AS (
    INSERT INTO queuebox.dead ({{content_columns}},
        queue_id, position, finish_time, create_time, ready_time, expire_time, token, priority, attempt,
        max_attempts, payload_bytes, wire_bytes, state, action, dead_reason, worker_id, last_error,
        reason_code, ordering_key, idempotency_key, payload)
    SELECT {{content_columns "i"}},
        i.queue_id, i.position, i.now, i.create_time, i.ready_time, i.expire_time, NULL, i.priority, 0,
        i.attempts, octet_length(i.payload), i.wire_bytes, 4, 0, 5, NULL,
        'the idempotency key is already used by a message with different content', 'IDEMPOTENCY_KEY_REUSED',
        i.ordering_key, i.idempotency_key, i.payload
    FROM item i
    WHERE i.disposition = 3
),
blocked AS (
    UPDATE queuebox.ordering_key k
    SET blocked_by = greatest(k.blocked_by, i.position)
    FROM item i
    WHERE k.ctid = i.tid AND i.disposition = 3 AND NOT i.parked
      AND (SELECT q.ordering_mode = 2 FROM queuebox.queue q WHERE q.queue_id = i.queue_id)
)
SELECT clock.now, (SELECT count(*) FROM deleted), p.queue_id, p.ready_time
FROM clock LEFT JOIN (
    SELECT queue_id, greatest(min(ready_time), (SELECT now FROM clock)) AS ready_time FROM inserted GROUP BY queue_id
) p ON true
