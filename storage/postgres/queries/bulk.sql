-- Redrives, purges and reschedules the messages that match a filter, a page at a time.

-- name: pick_dead
-- Selects dead and canceled messages of queue :queue_id to redrive or purge. It scans up to :limit
-- rows after position :after, restricted to :positions if any are given. It returns those that
-- match the filter, and whether each blocks its ordering key. If more rows may remain, a final row
-- holds the last position scanned. Takes no locks, so the statement that changes a message must
-- recheck it.
-- Indexes: dead_pkey, ordering_key_name_key.
WITH retention AS MATERIALIZED (
    SELECT q.completed_retention_us * interval '1 microsecond' AS completed_retention,
        q.dead_retention_us * interval '1 microsecond' AS dead_retention
    FROM queuebox.queue q WHERE q.queue_id = :queue_id::bigint
),
page AS MATERIALIZED (
    SELECT * FROM (
        SELECT d.position, d.state, d.dead_reason, d.ordering_key, d.reason_code, d.last_error, d.worker_id,
            d.create_time, d.finish_time, d.payload_bytes
        FROM queuebox.dead d
        WHERE d.queue_id = :queue_id::bigint AND d.position > :after::bigint AND cardinality(:positions::bigint[]) = 0
        ORDER BY d.position LIMIT :limit::bigint
    ) by_range
    UNION ALL
    SELECT * FROM (
        SELECT d.position, d.state, d.dead_reason, d.ordering_key, d.reason_code, d.last_error, d.worker_id,
            d.create_time, d.finish_time, d.payload_bytes
        FROM (SELECT DISTINCT u.position FROM unnest(:positions::bigint[]) AS u (position)) u
        CROSS JOIN LATERAL (
            SELECT * FROM queuebox.dead d WHERE d.queue_id = :queue_id::bigint AND d.position = u.position LIMIT 1
        ) d
        WHERE d.position > :after::bigint
        ORDER BY d.position LIMIT :limit::bigint
    ) by_position
),
matched AS (
    SELECT a.position, a.create_time, a.payload_bytes, a.ordering_key
    FROM retention k CROSS JOIN page a
    WHERE CASE WHEN a.state = {{state.cancelled}} THEN a.finish_time + k.completed_retention > clock_timestamp()
        ELSE k.dead_retention = interval '0' OR a.finish_time + k.dead_retention > clock_timestamp() END
      AND {{filter}}
)
SELECT m.position, m.payload_bytes, m.ordering_key, true AS matches,
    EXISTS (SELECT 1 FROM queuebox.ordering_key k
        WHERE k.queue_id = :queue_id::bigint AND k.name = m.ordering_key AND k.blocked_by = m.position) AS blocks_key,
    m.create_time
FROM (SELECT * FROM matched ORDER BY matched.position) m
UNION ALL
SELECT max(p.position), 0, NULL, false, false, NULL FROM page p HAVING count(*) >= :limit::bigint

-- name: pick_completed
-- Selects completed messages to purge. The parameters and result are as in pick_dead.
-- Index: completed_pkey.
WITH retention AS MATERIALIZED (
    SELECT q.completed_retention_us * interval '1 microsecond' AS completed_retention
    FROM queuebox.queue q WHERE q.queue_id = :queue_id::bigint
),
page AS MATERIALIZED (
    SELECT * FROM (
        SELECT c.position, {{state.completed}}::smallint AS state, {{reason.none}}::smallint AS dead_reason,
            c.ordering_key, c.reason_code, c.last_error, c.worker_id, c.create_time, c.finish_time, c.payload_bytes
        FROM queuebox.completed c
        WHERE c.queue_id = :queue_id::bigint AND c.position > :after::bigint AND cardinality(:positions::bigint[]) = 0
        ORDER BY c.position LIMIT :limit::bigint
    ) by_range
    UNION ALL
    SELECT * FROM (
        SELECT c.position, {{state.completed}}::smallint, {{reason.none}}::smallint, c.ordering_key, c.reason_code,
            c.last_error, c.worker_id, c.create_time, c.finish_time, c.payload_bytes
        FROM (SELECT DISTINCT u.position FROM unnest(:positions::bigint[]) AS u (position)) u
        CROSS JOIN LATERAL (
            SELECT * FROM queuebox.completed c WHERE c.queue_id = :queue_id::bigint AND c.position = u.position LIMIT 1
        ) c
        WHERE c.position > :after::bigint
        ORDER BY c.position LIMIT :limit::bigint
    ) by_position
),
matched AS (
    SELECT a.position, a.create_time, a.payload_bytes, a.ordering_key
    FROM retention k CROSS JOIN page a
    WHERE a.finish_time + k.completed_retention > clock_timestamp()
      AND {{filter}}
)
SELECT m.position, m.payload_bytes, m.ordering_key, true AS matches, false AS blocks_key, m.create_time
FROM (SELECT * FROM matched ORDER BY matched.position) m
UNION ALL
SELECT max(p.position), 0, NULL, false, false, NULL FROM page p HAVING count(*) >= :limit::bigint

-- name: pick_pending
-- Selects pending messages to purge or reschedule. The parameters and result are as in pick_dead. A
-- claimed message is excluded even if its lease has expired.
-- Indexes: message_pkey, ordering_key_pkey.
WITH page AS MATERIALIZED (
    SELECT * FROM (
        SELECT m.position, m.state, {{reason.none}}::smallint AS dead_reason, m.key_id, m.reason_code, m.last_error,
            m.worker_id,
            m.create_time, m.payload_bytes
        FROM queuebox.message m
        WHERE m.queue_id = :queue_id::bigint AND m.position > :after::bigint AND cardinality(:positions::bigint[]) = 0
        ORDER BY m.position LIMIT :limit::bigint
    ) by_range
    UNION ALL
    SELECT * FROM (
        SELECT m.position, m.state, {{reason.none}}::smallint, m.key_id, m.reason_code, m.last_error, m.worker_id,
            m.create_time, m.payload_bytes
        FROM (SELECT DISTINCT u.position FROM unnest(:positions::bigint[]) AS u (position)) u
        CROSS JOIN LATERAL (
            SELECT * FROM queuebox.message m WHERE m.queue_id = :queue_id::bigint AND m.position = u.position LIMIT 1
        ) m
        WHERE m.position > :after::bigint
        ORDER BY m.position LIMIT :limit::bigint
    ) by_position
),
matched AS (
    SELECT a.position, a.create_time, a.payload_bytes, a.ordering_key
    FROM (
        SELECT p.*, {{key_name "p"}} AS ordering_key
        FROM page p WHERE p.state = {{state.pending}}
    ) a
    WHERE {{filter}}
)
SELECT m.position, m.payload_bytes, m.ordering_key, true AS matches, false AS blocks_key, m.create_time
FROM (SELECT * FROM matched ORDER BY matched.position) m
UNION ALL
SELECT max(p.position), 0, NULL, false, false, NULL FROM page p HAVING count(*) >= :limit::bigint

-- name: pick_details
-- Returns the times and attributes of the messages at :positions of queue :queue_id. Takes no
-- locks. For a dead letter, it also returns the cause.
-- Indexes: message_pkey, completed_pkey, dead_pkey.
SELECT u.position, a.create_time, a.ready_time, a.expire_time, a.attributes,
    a.dead_reason, a.reason_code, a.last_error
FROM unnest(:positions::bigint[]) AS u (position) CROSS JOIN LATERAL (
    SELECT m.create_time, m.ready_time, m.expire_time, m.attributes,
        0::smallint AS dead_reason, ''::text AS reason_code, ''::text AS last_error
    FROM queuebox.message m WHERE m.queue_id = :queue_id::bigint AND m.position = u.position
    UNION ALL
    SELECT m.create_time, m.ready_time, m.expire_time, m.attributes,
        0::smallint, '', ''
    FROM queuebox.completed m WHERE m.queue_id = :queue_id::bigint AND m.position = u.position
    UNION ALL
    SELECT m.create_time, m.ready_time, m.expire_time, m.attributes,
        m.dead_reason, coalesce(m.reason_code, ''), coalesce(m.last_error, '')
    FROM queuebox.dead m WHERE m.queue_id = :queue_id::bigint AND m.position = u.position
    LIMIT 1
) a

-- name: redrive
-- Moves the dead messages at :positions of queue :queue_id back to the message table, skipping
-- locked rows. The first is ready in :delay_ns, and each further one :step_ns later. :max_attempts
-- is the number of additional delivery attempts; 0 uses the queue's setting.
--
-- Messages keep their position and attempt count. An expire time in the past is cleared, because
-- the message would otherwise expire again at once. The token of a claim that was never settled is
-- kept, so that its worker is told that the lease expired. A message with an ordering key moves
-- only if this transaction has locked the key. It is parked until "promote" makes it the head (O7).
--
-- The filter is rechecked under the lock, because a message can be redriven and fail again.
-- :create_times lists the expected create times, because a failover can reassign a position (I4).
--
-- A parked message with no delay is stored with ready_time = create_time (see "promote").
--
-- Indexes: dead_pkey, queue_pkey, ordering_key_name_key.
WITH keys AS MATERIALIZED (
    SELECT {{locked_key_ids}} AS ids
),
locked AS MATERIALIZED (
    SELECT a.queue_id, a.position
    FROM unnest(:positions::bigint[], :create_times::timestamptz[]) AS u (position, create_time)
    JOIN queuebox.dead a ON a.queue_id = :queue_id::bigint AND a.position = u.position AND a.create_time = u.create_time
        AND a.state = {{state.dead}}
        AND {{filter}}
    WHERE a.ordering_key IS NULL
       OR (SELECT k.key_id FROM queuebox.ordering_key k WHERE k.queue_id = a.queue_id AND k.name = a.ordering_key)
           = ANY ((SELECT k.ids FROM keys k)::bigint[])
    FOR UPDATE OF a SKIP LOCKED
),
timed AS MATERIALIZED (
    SELECT l.queue_id, l.position, c.now,
        c.now + (:delay_ns::bigint + (row_number() OVER (ORDER BY l.position) - 1) * :step_ns::bigint) / 1000
            * interval '1 microsecond' AS ready_time
    FROM (SELECT clock_timestamp() AS now) c CROSS JOIN locked l
),
removed AS (
    DELETE FROM queuebox.dead d USING timed t
    WHERE d.queue_id = t.queue_id AND d.position = t.position
    RETURNING t.now, t.ready_time AS due, d.*
),
moved AS (
    INSERT INTO queuebox.message ({{copied_columns}}, attempt_history,
        position, ready_time, expire_time, key_id, token, priority, attempt, max_attempts, wire_bytes, stage,
        last_error, reason_code)
    SELECT {{copied_columns "r"}}, r.attempt_history,
        r.position, CASE WHEN r.ordering_key IS NOT NULL AND r.due = r.now THEN r.create_time ELSE r.due END,
        CASE WHEN r.expire_time > r.now THEN r.expire_time END,
        (SELECT k.key_id FROM queuebox.ordering_key k WHERE k.queue_id = r.queue_id AND k.name = r.ordering_key),
        CASE WHEN r.action = {{action.none}} THEN r.token END, r.priority, r.attempt,
        CASE WHEN :max_attempts::integer > 0 THEN least(r.attempt::bigint + :max_attempts::integer, 2147483647)
            WHEN q.max_attempts > 0 THEN least(r.attempt::bigint + q.max_attempts, 2147483647)
            ELSE 0 END,
        r.wire_bytes, CASE WHEN r.ordering_key IS NOT NULL THEN {{stage.parked}}
            WHEN r.due > r.now THEN {{stage.delayed}} ELSE {{stage.ready}} END,
        r.last_error, r.reason_code
    FROM removed r JOIN queuebox.queue q ON q.queue_id = r.queue_id
    RETURNING key_id, position
),
lowered AS (
    UPDATE queuebox.ordering_key k
    SET first_position = (SELECT min(m.position) FROM moved m WHERE m.key_id = k.key_id)
    WHERE k.key_id = ANY (ARRAY(SELECT m.key_id FROM moved m WHERE m.key_id IS NOT NULL))
      AND k.first_position > (SELECT min(m.position) FROM moved m WHERE m.key_id = k.key_id)
)
SELECT clock_timestamp() AS now, (SELECT count(*) FROM moved) AS count

-- part: lock_pending
-- Defines the CTE "locked", which locks the pending messages at :positions of queue :queue_id. It
-- skips locked rows and rechecks the state and filter under the lock. A message with an ordering
-- key is included only if this transaction has locked the key.
-- :create_times lists the expected create times, because a failover can reassign a position (I4).
locked_keys AS MATERIALIZED (
    SELECT {{locked_key_ids}} AS ids
),
locked AS MATERIALIZED (
    SELECT m.queue_id, m.position, m.create_time, m.idempotency_key
    FROM unnest(:positions::bigint[], :create_times::timestamptz[]) AS u (position, create_time)
    JOIN queuebox.message m ON m.queue_id = :queue_id::bigint AND m.position = u.position AND m.create_time = u.create_time
    CROSS JOIN LATERAL (
        SELECT m.position, m.state, {{reason.none}}::smallint AS dead_reason,
            {{key_name "m"}} AS ordering_key,
            m.reason_code, m.last_error, m.worker_id, m.create_time
    ) a
    WHERE m.state = {{state.pending}} AND (m.key_id IS NULL OR m.key_id = ANY ((SELECT k.ids FROM locked_keys k)::bigint[]))
      AND {{filter}}
    FOR UPDATE OF m SKIP LOCKED
)

-- name: reschedule
-- Makes the messages that lock_pending selects ready at :ready_time, or now if :ready_time is NULL
-- or in the past. A parked message stays parked. If it is rescheduled to now, its ready time is set
-- to its create time, which "promote" treats as no delay (D20).
-- Indexes: message_pkey, ordering_key_pkey.
WITH {{lock_pending}},
clock AS MATERIALIZED (SELECT clock_timestamp() AS now),
updated AS (
    UPDATE queuebox.message m
    SET ready_time = CASE WHEN :ready_time::timestamptz > clock.now THEN :ready_time
            WHEN m.stage = {{stage.parked}} THEN m.create_time ELSE clock.now END,
        stage = CASE WHEN m.stage = {{stage.parked}} THEN {{stage.parked}}
            WHEN :ready_time > clock.now THEN {{stage.delayed}} ELSE {{stage.ready}} END
    FROM locked l, clock
    WHERE m.queue_id = l.queue_id AND m.position = l.position
    RETURNING 1
)
SELECT clock.now, (SELECT count(*) FROM updated) AS count FROM clock

-- part: delete_dependents
-- Deletes the idempotency keys and settlement history of the messages in the CTE named "locked".
-- The CTE named "deletable" lists the messages that the including statement may then delete. It
-- omits messages whose idempotency key is locked by another transaction.
--
-- The idempotency key is checked with a scalar subquery, because PostgreSQL 18 evaluates NOT EXISTS
-- under OR by reading all keys.
keys AS MATERIALIZED (
    SELECT k.queue_id, k.key, k.position
    FROM locked l
    JOIN queuebox.idempotency_key k ON k.queue_id = l.queue_id AND k.key = l.idempotency_key AND k.position = l.position
    FOR UPDATE OF k SKIP LOCKED
),
deletable AS MATERIALIZED (
    SELECT l.* FROM locked l
    WHERE l.idempotency_key IS NULL
       OR EXISTS (SELECT 1 FROM keys k WHERE k.position = l.position)
       OR (SELECT k.position FROM queuebox.idempotency_key k
           WHERE k.queue_id = l.queue_id AND k.key = l.idempotency_key) IS DISTINCT FROM l.position
),
freed AS (
    DELETE FROM queuebox.idempotency_key k USING keys
    WHERE k.queue_id = keys.queue_id AND k.key = keys.key
),
history AS (
    DELETE FROM queuebox.settlement s USING deletable g
    WHERE s.queue_id = g.queue_id AND s.position = g.position
),

-- name: purge_pending
-- Deletes the messages that lock_pending selects, with their idempotency keys and history.
-- "promote" then chooses the next head of each ordering key.
-- Indexes: message_pkey, ordering_key_pkey, idempotency_key_pkey, settlement_pkey.
WITH {{lock_pending}},
{{delete_dependents}}
deleted AS (
    DELETE FROM queuebox.message m USING deletable g
    WHERE m.queue_id = g.queue_id AND m.position = g.position
    RETURNING m.position, m.payload IS NULL AS large
),
{{delete_large}}
SELECT clock_timestamp() AS now, (SELECT count(*) FROM deleted) AS count

-- name: purge_completed
-- Deletes the completed messages of queue :queue_id at :positions, with their idempotency keys and
-- settlement history. Skips locked rows.
-- :create_times lists the expected create times, because a failover can reassign a position (I4).
-- Indexes: completed_pkey, idempotency_key_pkey, settlement_pkey.
WITH locked AS MATERIALIZED (
    SELECT c.*
    FROM unnest(:positions::bigint[], :create_times::timestamptz[]) AS u (position, create_time) CROSS JOIN LATERAL (
        SELECT c.ctid AS tid, c.queue_id, c.position, c.idempotency_key
        FROM queuebox.completed c
        WHERE c.queue_id = :queue_id::bigint AND c.position = u.position AND c.create_time = u.create_time
        FOR UPDATE SKIP LOCKED
    ) c
),
{{delete_dependents}}
deleted AS (
    DELETE FROM queuebox.completed c WHERE c.ctid = ANY (ARRAY(SELECT g.tid FROM deletable g))
    RETURNING c.position, c.payload IS NULL AS large
),
{{delete_large}}
SELECT clock_timestamp() AS now, (SELECT count(*) FROM deleted) AS count

-- name: purge_dead
-- Deletes the dead and canceled messages at :positions of queue :queue_id with their idempotency
-- keys and history, skipping locked rows. A message that blocks an ordering key is deleted only if
-- this transaction has locked the key; "promote" then unblocks it (O7).
-- The filter is rechecked under the lock, because a message can be redriven and fail again.
-- :create_times lists the expected create times, because a failover can reassign a position (I4).
-- Indexes: dead_pkey, ordering_key_name_key, idempotency_key_pkey, settlement_pkey.
WITH locked_keys AS MATERIALIZED (
    SELECT {{locked_key_ids}} AS ids
),
locked AS MATERIALIZED (
    SELECT a.queue_id, a.position, a.create_time, a.idempotency_key
    FROM unnest(:positions::bigint[], :create_times::timestamptz[]) AS u (position, create_time)
    JOIN queuebox.dead a ON a.queue_id = :queue_id::bigint AND a.position = u.position AND a.create_time = u.create_time
        AND {{filter}}
    WHERE a.ordering_key IS NULL
       OR (SELECT k.blocked_by = a.position
           AND NOT coalesce(k.key_id = ANY ((SELECT m.ids FROM locked_keys m)::bigint[]), false)
           FROM queuebox.ordering_key k
           WHERE k.queue_id = a.queue_id AND k.name = a.ordering_key) IS NOT TRUE
    FOR UPDATE OF a SKIP LOCKED
),
{{delete_dependents}}
deleted AS (
    DELETE FROM queuebox.dead d USING deletable g
    WHERE d.queue_id = g.queue_id AND d.position = g.position
    RETURNING d.position, d.payload IS NULL AS large
),
{{delete_large}}
SELECT clock_timestamp() AS now, (SELECT count(*) FROM deleted) AS count
