-- Moves the dead messages $10 of queue $1 back to the message table, skipping locked rows. The first
-- is ready in $12 nanoseconds, and each further one $13 nanoseconds later. $14 is the number of
-- additional delivery attempts; 0 uses the queue's setting.
--
-- Messages keep their position and attempt count. An expire time in the past is cleared, because
-- the message would otherwise expire again at once. The token of a claim that was never settled
-- (action 0) is kept, so that its worker is told that the lease expired. A message with an ordering
-- key moves only if this transaction has locked the key. It is parked until promote.sql makes it
-- the head (O7).
--
-- The filter is rechecked under the lock, because a message can be redriven and fail again.
-- $11 lists the expected create times, because a failover can reassign a position (I4).
--
-- A parked message with no delay is stored with ready_time = create_time (see promote.sql).
--
-- Indexes: dead_pkey, queue_pkey, ordering_key_name_key.
WITH keys AS MATERIALIZED (
    SELECT string_to_array(current_setting('queuebox.keys', true), ',')::bigint[] AS ids
),
locked AS MATERIALIZED (
    SELECT a.queue_id, a.position
    FROM unnest($10::bigint[], $11::timestamptz[]) AS u (position, create_time)
    JOIN queuebox.dead a ON a.queue_id = $1::bigint AND a.position = u.position AND a.create_time = u.create_time AND a.state = 4
        AND {{filter}}
    WHERE a.ordering_key IS NULL
       OR (SELECT k.key_id FROM queuebox.ordering_key k WHERE k.queue_id = a.queue_id AND k.name = a.ordering_key)
           = ANY ((SELECT k.ids FROM keys k)::bigint[])
    FOR UPDATE OF a SKIP LOCKED
),
timed AS MATERIALIZED (
    SELECT l.queue_id, l.position, c.now,
        c.now + ($12::bigint + (row_number() OVER (ORDER BY l.position) - 1) * $13::bigint) / 1000 * interval '1 microsecond' AS ready_time
    FROM (SELECT clock_timestamp() AS now) c CROSS JOIN locked l
),
removed AS (
    DELETE FROM queuebox.dead d USING timed t
    WHERE d.queue_id = t.queue_id AND d.position = t.position
    RETURNING t.now, t.ready_time AS due, d.*
),
moved AS (
    INSERT INTO queuebox.message ({{copied_columns}},
        position, ready_time, expire_time, key_id, token, priority, attempt, max_attempts, wire_bytes, stage,
        last_error, reason_code)
    SELECT {{copied_columns "r"}},
        r.position, CASE WHEN r.ordering_key IS NOT NULL AND r.due = r.now THEN r.create_time ELSE r.due END,
        CASE WHEN r.expire_time > r.now THEN r.expire_time END,
        (SELECT k.key_id FROM queuebox.ordering_key k WHERE k.queue_id = r.queue_id AND k.name = r.ordering_key),
        CASE WHEN r.action = 0 THEN r.token END, r.priority, r.attempt,
        CASE WHEN $14::integer > 0 THEN least(r.attempt::bigint + $14::integer, 2147483647)
            WHEN q.max_attempts > 0 THEN least(r.attempt::bigint + q.max_attempts, 2147483647)
            ELSE 0 END,
        r.wire_bytes, CASE WHEN r.ordering_key IS NOT NULL THEN 2 WHEN r.due > r.now THEN 1 ELSE 0 END,
        r.last_error, r.reason_code
    FROM removed r JOIN queuebox.queue q ON q.queue_id = r.queue_id
    RETURNING 1
)
SELECT clock_timestamp(), (SELECT count(*) FROM moved)
