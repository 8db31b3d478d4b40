-- Redrives, purges, reschedules and cancels messages that were listed earlier. Each statement skips
-- locked rows and those that are no longer as they were seen, and returns the positions that it
-- changed. Create times are compared too, because a failover can reassign a position (I4).

-- name: dead_keys
-- Returns the ordering keys and flows of the dead messages at :positions of queue :queue_id, and
-- whether each blocks its key (O7). Takes no locks.
-- Indexes: dead_pkey, ordering_key_name_key.
SELECT u.position, d.ordering_key, d.flow,
    (SELECT k.blocked_by = u.position FROM queuebox.ordering_key k
        WHERE k.queue_id = :queue_id::bigint AND k.name = d.ordering_key) AS blocks
FROM unnest(:positions::bigint[]) AS u (position) CROSS JOIN LATERAL (
    SELECT d.ordering_key, d.flow FROM queuebox.dead d WHERE d.queue_id = :queue_id::bigint AND d.position = u.position LIMIT 1
) d

-- part: seen_finished
-- The finished messages u as they were seen.
unnest(:positions::bigint[], :create_times::timestamptz[], :attempts::integer[], :finish_times::timestamptz[])
        AS u (position, create_time, attempt, finish_time)

-- part: finished_as_seen
-- True if finished message a is u, and has not been redriven since.
a.queue_id = :queue_id::bigint AND a.position = u.position AND a.create_time = u.create_time
        AND a.attempt = u.attempt AND a.finish_time = u.finish_time

-- part: fit_bytes
-- Defines the CTE "locked": the first rows of the CTE "unchanged" whose payloads fit in :max_bytes,
-- but at least one. The limit applies after locking, so that a skipped message does not use it up.
locked AS MATERIALIZED (
    SELECT * FROM (
        SELECT c.*, row_number() OVER w AS n, sum(c.payload_bytes) OVER w AS total_bytes
        FROM unchanged c WINDOW w AS (ORDER BY c.position)
    ) c
    WHERE c.n = 1 OR c.total_bytes <= :max_bytes::bigint
)

-- name: redrive
-- Moves the dead messages at :positions of queue :queue_id back to the message table, skipping
-- locked rows. The first is ready in :delay_ns, and each further one :step_ns later. :max_attempts
-- is the number of additional delivery attempts; 0 uses the queue's setting.
--
-- Messages keep their position and attempt count. An expire time in the past is cleared, because
-- the message would otherwise expire again at once. The token of a claim that was never settled is
-- kept, so that its worker is told that the lease expired. A message with an ordering key moves
-- only if this transaction has locked the key. It is parked until "promote" makes it the head (O7).
-- The callbacks at the positions :callbacks are parked too, and wait for :after_batches again. A
-- message that a newer version has superseded stays dead (DB4).
--
-- A parked message with no delay is stored with ready_time = create_time (see "promote").
--
-- Indexes: dead_pkey, queue_pkey, ordering_key_name_key.
WITH keys AS MATERIALIZED (
    SELECT {{locked_key_ids}} AS ids
),
unchanged AS MATERIALIZED (
    SELECT a.*
    FROM {{seen_finished}}
    CROSS JOIN LATERAL (
        SELECT a.queue_id, a.position, a.payload_bytes
        FROM queuebox.dead a
        WHERE {{finished_as_seen}} AND a.state = {{state.dead}} AND ({{is_superseded "a"}}) IS NOT TRUE
          AND (a.ordering_key IS NULL
            OR (SELECT k.key_id FROM queuebox.ordering_key k WHERE k.queue_id = a.queue_id AND k.name = a.ordering_key)
                = ANY ((SELECT k.ids FROM keys k)::bigint[]))
        FOR UPDATE SKIP LOCKED
    ) a
),
{{fit_bytes}},
timed AS MATERIALIZED (
    SELECT l.queue_id, l.position, c.now,
        (:after_batches::text[])[array_position(:callbacks::bigint[], l.position)] AS after_batch,
        c.now + (:delay_ns::bigint + (row_number() OVER (ORDER BY l.position) - 1) * :step_ns::bigint) / 1000
            * interval '1 microsecond' AS ready_time
    FROM (SELECT clock_timestamp() AS now) c CROSS JOIN locked l
),
removed AS (
    DELETE FROM queuebox.dead d USING timed t
    WHERE {{join_position "d" "t"}}
    RETURNING t.now, t.ready_time AS due, t.after_batch,
        d.ordering_key IS NOT NULL OR t.after_batch IS NOT NULL AS parked, d.*
),
moved AS (
    INSERT INTO queuebox.message ({{redriven_columns}}, attempt_history, limit_base, group_key, after_batch,
        position, ready_time, expire_time, key_id, token, priority, attempt, max_attempts, wire_bytes, stage,
        last_error, reason_code)
    SELECT {{redriven_columns "r"}}, r.attempt_history, CASE WHEN :max_attempts::integer = 0 THEN r.attempt END,
        r.group_key, r.after_batch, r.position, CASE WHEN r.parked AND r.due = r.now THEN r.create_time ELSE r.due END,
        CASE WHEN r.expire_time > r.now THEN r.expire_time END,
        (SELECT k.key_id FROM queuebox.ordering_key k WHERE k.queue_id = r.queue_id AND k.name = r.ordering_key),
        CASE WHEN r.action = {{action.none}} THEN r.token END, r.priority, r.attempt,
        CASE WHEN :max_attempts::integer > 0 THEN least(r.attempt::bigint + :max_attempts::integer, 2147483647)
            WHEN q.max_attempts > 0 THEN least(r.attempt::bigint + q.max_attempts, 2147483647)
            ELSE 0 END,
        r.wire_bytes, CASE WHEN r.parked THEN {{stage.parked}} ELSE {{pending_stage "r" "r.due > r.now"}} END,
        r.last_error, nullif(r.reason_code, 'unhandled')
    FROM removed r JOIN queuebox.queue q ON q.queue_id = r.queue_id
    RETURNING key_id, queue_id, position, group_key, stage, ready_time
),
lowered AS (
    UPDATE queuebox.ordering_key k
    SET first_position = (SELECT min(m.position) FROM moved m WHERE m.key_id = k.key_id)
    WHERE k.key_id = ANY (ARRAY(SELECT m.key_id FROM moved m WHERE m.key_id IS NOT NULL))
      AND k.first_position > (SELECT min(m.position) FROM moved m WHERE m.key_id = k.key_id)
)
SELECT clock_timestamp() AS now, ARRAY(SELECT m.position FROM moved m) AS changed, {{report (moved "moved" "false")}} AS reported

-- part: lock_live
-- Defines the CTE "locked", which locks the unfinished messages at :positions of queue :queue_id. A
-- message with an ordering key is included only if this transaction has locked the key.
locked_keys AS MATERIALIZED (
    SELECT {{locked_key_ids}} AS ids
),
unchanged AS MATERIALIZED (
    SELECT m.*
    FROM unnest(:positions::bigint[], :create_times::timestamptz[], :attempts::integer[], :states::smallint[],
        :claim_times::timestamptz[], :ready_times::timestamptz[], :blocked::boolean[])
        AS u (position, create_time, attempt, state, claim_time, ready_time, blocked)
    CROSS JOIN LATERAL (
        SELECT m.queue_id, m.position, m.payload_bytes, m.idempotency_key, m.state, m.stage, m.lease_end, m.cancel_requested
        FROM queuebox.message m
        WHERE m.queue_id = :queue_id::bigint AND m.position = u.position AND m.create_time = u.create_time
          AND (m.attempt, m.state, m.claim_time, m.ready_time, {{is_blocked}})
            IS NOT DISTINCT FROM (u.attempt, u.state, u.claim_time, u.ready_time, u.blocked)
          AND (m.key_id IS NULL OR m.key_id = ANY ((SELECT k.ids FROM locked_keys k)::bigint[]))
        FOR UPDATE SKIP LOCKED
    ) m
),
{{fit_bytes}}

-- name: cancel_messages
-- Treats each message that lock_live selects as "cancel" does. Also returns the positions of the
-- messages that stay with their workers.
-- Indexes: message_pkey, ordering_key_pkey.
WITH {{lock_live}},
{{cancel_locked}}
SELECT clock_timestamp() AS now,
    ARRAY(SELECT d.position FROM decided d WHERE d.new_state = {{state.cancelled}}) AS changed,
    ARRAY(SELECT d.position FROM decided d WHERE d.new_state = {{state.processing}}) AS stop_requested,
    {{report (ended "removed" state.cancelled)}} AS reported

-- name: reschedule
-- Makes the messages that lock_live selects ready at :ready_time, or now if :ready_time is NULL
-- or in the past. A parked message stays parked. If it is rescheduled to now, its ready time is set
-- to its create time, which "promote" treats as no delay (D20).
-- Indexes: message_pkey, ordering_key_pkey.
WITH {{lock_live}},
clock AS MATERIALIZED (SELECT clock_timestamp() AS now),
updated AS (
    UPDATE queuebox.message m
    SET ready_time = CASE WHEN :ready_time::timestamptz > clock.now THEN :ready_time
            WHEN m.stage = {{stage.parked}} THEN m.create_time ELSE clock.now END,
        stage = CASE WHEN m.stage = {{stage.parked}} THEN {{stage.parked}}
            ELSE {{pending_stage "m" ":ready_time > clock.now"}} END
    FROM locked l, clock
    WHERE {{join_message "l"}}
    RETURNING l.stage AS old_stage, {{moved_columns}}
)
SELECT clock.now, ARRAY(SELECT m.position FROM updated m) AS changed,
    {{report (moved "updated" (print "r.old_stage = " stage.ready))}} AS reported
FROM clock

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
    JOIN queuebox.idempotency_key k ON {{join_position "k" "l"}} AND k.key = l.idempotency_key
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
    WHERE k.queue_id = ANY (ARRAY[keys.queue_id]) AND k.key = keys.key
),
history AS (
    DELETE FROM queuebox.settlement s USING deletable g
    WHERE {{join_position "s" "g"}}
),

-- name: purge_pending
-- Deletes the messages that lock_live selects, with their idempotency keys and history.
-- "promote" then chooses the next head of each ordering key.
-- Indexes: message_pkey, ordering_key_pkey, idempotency_key_pkey, settlement_pkey.
WITH {{lock_live}},
{{delete_dependents}}
deleted AS (
    DELETE FROM queuebox.message m USING deletable g
    WHERE {{join_message "g"}}
    RETURNING m.position, m.payload IS NULL AS large, m.queue_id, m.group_key, m.flow, m.stage
),
{{delete_large}}
SELECT clock_timestamp() AS now, ARRAY(SELECT d.position FROM deleted d) AS changed,
    {{report (ended "deleted" state.cancelled)}} AS reported

-- name: purge_completed
-- Deletes the completed messages of queue :queue_id at :positions, with their idempotency keys and
-- settlement history. Skips locked rows.
-- Indexes: completed_pkey, idempotency_key_pkey, settlement_pkey.
WITH unchanged AS MATERIALIZED (
    SELECT a.*
    FROM {{seen_finished}}
    CROSS JOIN LATERAL (
        SELECT a.ctid AS tid, a.queue_id, a.position, a.payload_bytes, a.idempotency_key
        FROM queuebox.completed a
        WHERE {{finished_as_seen}}
        FOR UPDATE SKIP LOCKED
    ) a
),
{{fit_bytes}},
{{delete_dependents}}
deleted AS (
    DELETE FROM queuebox.completed c WHERE c.ctid = ANY (ARRAY(SELECT g.tid FROM deletable g))
    RETURNING c.position, c.payload IS NULL AS large
),
{{delete_large}}
SELECT clock_timestamp() AS now, ARRAY(SELECT d.position FROM deleted d) AS changed

-- name: purge_dead
-- Deletes the dead and canceled messages at :positions of queue :queue_id with their idempotency
-- keys and history, skipping locked rows. A message that blocks its ordering key is deleted only
-- if this transaction has locked the key, which later statements then update.
-- Indexes: dead_pkey, ordering_key_name_key, idempotency_key_pkey, settlement_pkey.
WITH locked_keys AS MATERIALIZED (
    SELECT {{locked_key_ids}} AS ids
),
unchanged AS MATERIALIZED (
    SELECT a.*
    FROM {{seen_finished}}
    CROSS JOIN LATERAL (
        SELECT a.queue_id, a.position, a.payload_bytes, a.idempotency_key
        FROM queuebox.dead a
        WHERE {{finished_as_seen}} AND a.state = :state::smallint
          AND (a.ordering_key IS NULL
            OR (SELECT k.blocked_by = a.position
                AND NOT coalesce(k.key_id = ANY ((SELECT m.ids FROM locked_keys m)::bigint[]), false)
                FROM queuebox.ordering_key k
                WHERE k.queue_id = a.queue_id AND k.name = a.ordering_key) IS NOT TRUE)
        FOR UPDATE SKIP LOCKED
    ) a
),
{{fit_bytes}},
{{delete_dependents}}
deleted AS (
    DELETE FROM queuebox.dead d USING deletable g
    WHERE {{join_position "d" "g"}}
    RETURNING d.position, d.payload IS NULL AS large, d.queue_id, d.flow, d.state
),
{{delete_large}}
SELECT clock_timestamp() AS now, ARRAY(SELECT d.position FROM deleted d) AS changed, {{report (forgotten "deleted")}} AS reported
