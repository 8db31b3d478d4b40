-- Ends claims. Each write is fenced by the id, state, token and lease of its message. In essence,
-- a completion is:
--
--   WITH locked AS (
--       SELECT ctid, lease_end FROM message
--       WHERE queue_id = QUEUE AND position = POSITION AND state = PROCESSING AND token = TOKEN
--       FOR UPDATE SKIP LOCKED),
--   removed AS (
--       DELETE FROM message m USING locked
--       WHERE m.ctid = locked.ctid AND locked.lease_end > clock_timestamp()
--       RETURNING m.*)
--   INSERT INTO completed SELECT * FROM removed
--
-- The other settlements pass the same fence. They then move the message to the dead table, or make
-- it pending again.
--
-- The statement has four forms:
--   - settle applies any settlement, and skips locked rows.
--   - settle_wait waits for locked rows instead.
--   - complete is faster, and applies only completions without a result or an error.
--   - complete_keyed also makes the next message of each ordering key claimable.
--
-- A client transaction calls the function queuebox.settle of the migration instead.

-- name: settle
-- Applies a batch of settlements, passed as parallel arrays with one element per settlement. It
-- locks each row by id, state and token, and then checks the lease of the locked row (S2, S13). The
-- CASE makes the planner look up each message by its id. Locked rows are skipped, so a claim
-- missing from the result is not necessarily lost. If two settlements refer to one message, the
-- first is applied. For messages with ordering keys, this runs between lock_keys and "promote".
--
-- Indexes: message_pkey, queue_pkey, ordering_key_pkey.
WITH locked AS MATERIALIZED (
    SELECT u.ord, u.token, u.action, u.delay_us, u.error, u.reason_code, u.result,
        m.queue_id, m.position, m.lease_end, m.attempt, m.max_attempts, m.expire_time, m.cancel_requested, m.replaced,
        m.ready_time, m.group_key
    FROM unnest(:queue_ids::bigint[], :positions::bigint[], :tokens::uuid[],
            :actions::smallint[], :delays_us::bigint[], :errors::text[], :reason_codes::text[], :results::bytea[])
        WITH ORDINALITY AS u (queue_id, position, token, action, delay_us, error, reason_code, result, ord)
    -- Fence: id, state and token. The lease is checked below, once the row is locked.
    JOIN queuebox.message m ON {{join_message "u"}}
        AND CASE WHEN m.token = u.token THEN m.state = {{state.processing}} ELSE false END
    FOR UPDATE OF m{{if ne . "wait"}} SKIP LOCKED{{end}}
),
-- Read the clock once per row, after the row is locked.
timed AS MATERIALIZED (
    SELECT l.*, clock_timestamp() AS now FROM locked l
),
checked AS MATERIALIZED (
    SELECT DISTINCT ON (t.queue_id, t.position) t.*,
        t.error IS NOT NULL OR t.action IN ({{action.retry}}, {{action.dead_letter}}) AS sets_error,
        CASE WHEN t.action = {{action.complete}} THEN {{outcome.completed}}
            WHEN t.replaced THEN {{outcome.cancelled}}
            WHEN t.action = {{action.dead_letter}} THEN {{outcome.dead}}
            WHEN t.cancel_requested THEN {{outcome.cancelled}}
            WHEN t.expire_time <= t.now THEN {{outcome.dead}}
            WHEN t.action = {{action.release}} THEN {{outcome.released}}
            WHEN t.max_attempts > 0 AND t.attempt >= t.max_attempts THEN {{outcome.dead}}
            ELSE {{outcome.retried}} END AS outcome,
        CASE WHEN t.action = {{action.complete}} OR t.replaced THEN {{reason.none}}
            WHEN t.action = {{action.dead_letter}} THEN {{reason.rejected}}
            WHEN t.cancel_requested THEN {{reason.none}}
            WHEN t.expire_time <= t.now THEN {{reason.expired}}
            WHEN t.action = {{action.release}} THEN {{reason.none}}
            WHEN t.max_attempts > 0 AND t.attempt >= t.max_attempts THEN {{reason.attempts_exhausted}}
            ELSE {{reason.none}} END AS dead_reason
    FROM timed t
    -- Fence: the lease has not ended, by a clock reading from after the lock.
    WHERE t.lease_end > t.now
    ORDER BY t.queue_id, t.position, t.ord
),
-- Without an explicit delay, a retry uses the queue's retry policy, and a release keeps the ready
-- time (S20), unless the message is a member or the clock has been set back (D20).
decided AS MATERIALIZED (
    SELECT j.*,
        CASE WHEN j.outcome = {{outcome.released}} AND j.delay_us IS NULL THEN
            CASE WHEN j.group_key IS NULL THEN least(j.ready_time, j.now) ELSE j.now END
        WHEN j.outcome IN ({{outcome.retried}}, {{outcome.released}}) THEN
            j.now + interval '1 microsecond' * coalesce(j.delay_us, (
                SELECT {{retry_delay}} FROM queuebox.queue q WHERE q.queue_id = j.queue_id
            )) END AS available_time
    FROM checked j
),
returned AS (
    UPDATE queuebox.message m
    SET state = {{state.pending}},
        stage = {{pending_stage "m" "d.available_time > d.now"}},
        ready_time = d.available_time,
        attempt = m.attempt - CASE WHEN d.outcome = {{outcome.released}} THEN 1 ELSE 0 END,
        last_error = CASE WHEN d.sets_error THEN d.error ELSE m.last_error END,
        reason_code = CASE WHEN d.sets_error OR m.reason_code = 'unhandled' THEN d.reason_code ELSE m.reason_code END,
        attempt_history = CASE WHEN d.action = {{action.retry}}
            THEN {{append_attempt (print failure.retried) "d.now" "d.error"}} ELSE m.attempt_history END,
        token = NULL, lease_end = NULL, lease_ms = NULL
    FROM decided d
    WHERE {{join_message "d"}} AND d.outcome IN ({{outcome.retried}}, {{outcome.released}})
    RETURNING {{moved_columns}}
),
removed AS (
    DELETE FROM queuebox.message m
    USING decided d
    WHERE {{join_message "d"}} AND d.outcome IN ({{outcome.completed}}, {{outcome.dead}}, {{outcome.cancelled}})
    RETURNING d.action, d.outcome AS decided, d.dead_reason, d.now, d.result, m.*,
        CASE WHEN d.sets_error THEN d.error ELSE m.last_error END AS new_error,
        CASE WHEN d.sets_error THEN d.reason_code ELSE m.reason_code END AS new_code,
        CASE WHEN d.action IN ({{action.retry}}, {{action.dead_letter}})
            THEN {{append_attempt "d.action" "d.now" "d.error"}} ELSE m.attempt_history END AS new_history
),
completed AS (
    INSERT INTO queuebox.completed ({{fixed_columns}}, progress, attempt_history,
        position, finish_time, ready_time, expire_time, token, priority, attempt, max_attempts, last_error,
        reason_code, ordering_key, group_key, result)
    SELECT {{fixed_columns "r"}}, r.progress, r.attempt_history,
        r.position, r.now, r.ready_time, r.expire_time, r.token, r.priority, r.attempt, r.max_attempts,
        r.new_error, r.new_code, {{key_name "r"}}, r.group_key,
        r.result
    FROM removed r
    WHERE r.decided = {{outcome.completed}}
),
dead AS (
    INSERT INTO queuebox.dead ({{copied_columns}}, attempt_history,
        position, finish_time, ready_time, expire_time, token, priority, attempt, max_attempts, wire_bytes,
        state, action, dead_reason, last_error, reason_code, ordering_key, group_key)
    SELECT {{copied_columns "r"}}, r.new_history,
        r.position, r.now, r.ready_time, r.expire_time, r.token, r.priority, r.attempt, r.max_attempts,
        r.wire_bytes, CASE r.decided WHEN {{outcome.cancelled}} THEN {{state.cancelled}} ELSE {{state.dead}} END,
        r.action, r.dead_reason, r.new_error, r.new_code, {{key_name "r"}}, r.group_key
    FROM removed r
    WHERE r.decided IN ({{outcome.dead}}, {{outcome.cancelled}})
),
{{block_keys (print "r.decided = " outcome.dead)}},
history AS (
    INSERT INTO queuebox.settlement (queue_id, position, token, settle_time, available_time, action, outcome, dead_reason)
    SELECT d.queue_id, d.position, d.token, d.now, d.available_time, d.action, d.outcome, d.dead_reason
    FROM decided d
    WHERE d.outcome <> {{outcome.completed}}
)
SELECT clock_timestamp() AS now, d.ord, d.outcome, d.dead_reason, d.now AS settle_time, d.available_time,
    {{report (moved "returned" "true") (ended "removed" (state_after "r.decided"))}} AS reported
FROM (SELECT 1) one LEFT JOIN (
    SELECT ord, outcome, dead_reason, now, available_time FROM decided
    UNION ALL
    -- These leases had expired when checked under the row lock, so the claims are definitely lost.
    SELECT t.ord, NULL, NULL, NULL, NULL FROM timed t WHERE t.lease_end <= t.now
) d ON true

-- part: retry_delay
-- The delay in microseconds that the policy of queue q gives attempt j.attempt: min * multiplier ^
-- (attempt - 1), capped at max and reduced by random jitter. The exponent is clamped to prevent
-- overflow.
CASE WHEN q.retry_min_us <= 0 OR q.retry_multiplier <= 0 THEN 0
    ELSE round((1 - q.retry_jitter * random()) * least(q.retry_max_us,
        q.retry_min_us * exp(least(600, greatest(-600, (j.attempt - 1) * ln(q.retry_multiplier)))))) END

-- name: settle_wait
-- Variant of "settle" that waits for locked rows, up to lock_timeout. Both use one template, so
-- they validate claims identically.
{{template "settle" "wait"}}

-- name: complete
-- Fast path for "settle" when every item is a completion without a result or an error. The
-- :positions must be distinct.
--
-- It locks the rows by id, state and token, skipping locked ones; the CASE makes the planner look
-- up each message by its id. It then reads the clock and checks the leases of the locked rows (S2,
-- S13). The insert into the completed table and the delete from the message table each use a single
-- ctid scan. Both miss a row that was updated after this statement began, and the caller retries
-- that item.
--
-- Returns one row. If some items were not completed, the row lists the completed positions and the
-- positions of claims that are lost because their lease had expired. The status of any other item
-- is unknown.
--
-- Indexes: message_pkey, ordering_key_pkey.
WITH locked AS MATERIALIZED (
    SELECT u.position, m.tid, m.lease_end
    FROM (
        SELECT unnest(:queue_ids::bigint[]) AS queue_id, unnest(:positions::bigint[]) AS position,
            unnest(:tokens::uuid[]) AS token
    ) u
    CROSS JOIN LATERAL (
        SELECT m.ctid AS tid, m.lease_end
        FROM queuebox.message m
        -- Fence: id, state and token. The lease is checked below, once the row is locked.
        WHERE m.queue_id = u.queue_id AND m.position = u.position
          AND CASE WHEN m.token = u.token THEN m.state = {{state.processing}} ELSE false END
        FOR UPDATE SKIP LOCKED
    ) m
),
-- count(*) forces all locks to be taken before the clock is read.
checked AS MATERIALIZED (
    -- Fence: the lease has not ended, by a clock reading from after the lock.
    SELECT c.now, ARRAY(SELECT l.tid FROM locked l WHERE l.lease_end > c.now) AS tids
    FROM (SELECT clock_timestamp() AS now FROM (SELECT count(*) FROM locked) all_locks OFFSET 0) c
),
removed AS (
    DELETE FROM queuebox.message m
    WHERE m.ctid = ANY ((SELECT j.tids FROM checked j)::tid[])
    RETURNING m.position{{if eq . "keyed"}}, m.key_id, m.stage, m.queue_id, m.group_key, m.flow{{end}}
),
completed AS (
    INSERT INTO queuebox.completed ({{fixed_columns}}, progress, attempt_history,
        position, finish_time, ready_time, expire_time, token, priority, attempt, max_attempts, last_error,
        reason_code, ordering_key, group_key)
    SELECT {{fixed_columns "m"}}, m.progress, m.attempt_history,
        m.position, (SELECT j.now FROM checked j), m.ready_time, m.expire_time, m.token, m.priority, m.attempt,
        m.max_attempts, m.last_error, m.reason_code,
        CASE WHEN m.key_id IS NULL THEN NULL ELSE {{key_name "m"}} END, m.group_key
    FROM queuebox.message m
    WHERE m.ctid = ANY ((SELECT j.tids FROM checked j)::tid[])
)
{{- if eq . "keyed"}}, {{promote_next}}{{end}}
SELECT clock_timestamp() AS now, (SELECT j.now FROM checked j) AS settle_time, count(*) AS count,
    CASE WHEN count(*) < cardinality(:positions) THEN array_agg(r.position) END AS applied,
    CASE WHEN count(*) < cardinality(:positions)
        THEN ARRAY(SELECT l.position FROM locked l WHERE l.lease_end <= (SELECT j.now FROM checked j)) END AS expired
    {{- if eq . "keyed"}},
    (SELECT array_agg(DISTINCT p.queue_id) FROM promoted p WHERE p.group_key IS NULL) AS ready_queues,
    (SELECT array_agg(n.key_id) FROM successors n WHERE n.postponed) AS postponed_keys,
    CASE WHEN :reports::boolean THEN {{report (ended "removed" state.completed) (moved "promoted" "false")}} END AS reported
    {{- end}}
FROM removed r

-- name: complete_keyed
-- Variant of "complete" for keyed messages, run after lock_keys. It also promotes the
-- next message of each key (promote_next) and returns the queues with a new head. :reports is false
-- if the transaction will lock no group. A key whose next message is a member is then woken and
-- returned instead.
{{template "complete" "keyed"}}

-- part: promote_next
-- The CTEs that complete_keyed adds to "complete". Each completed message was the head of its
-- ordering key, so the first parked message becomes the head (O5), unless a dead message blocks the
-- key (O7). The caller has locked the keys with lock_keys.
--
-- The successor is chosen first and locked afterward, so SKIP LOCKED can never promote a later
-- message instead. If it is locked, its key is woken so that SweepKeys promotes it (O9).
--
-- Indexes: message_parked, ordering_key_pkey, queue_pkey, dead_pkey.
successors AS MATERIALIZED (
    SELECT p.tid, r.key_id, p.group_key IS NOT NULL AND NOT :reports::boolean AS postponed
    FROM removed r CROSS JOIN LATERAL (
        SELECT m.ctid AS tid, m.position, m.group_key FROM queuebox.message m
        WHERE m.key_id = r.key_id AND {{in_line}} AND m.position >= coalesce(
            (SELECT string_to_array(current_setting('queuebox.firsts', true), ',')::bigint[])
                [array_position((SELECT {{locked_key_ids}}), r.key_id)], 0)
        ORDER BY m.position
        LIMIT 1
    ) p
    WHERE r.key_id IS NOT NULL AND {{is_head "r"}}
      AND CASE WHEN (SELECT current_setting('queuebox.blocked', true) = 'false') THEN true ELSE (
        SELECT k.blocked_by IS NULL OR p.position < k.blocked_by
            OR (SELECT q.ordering_mode = {{ordering.block_on_dead}} FROM queuebox.queue q
                WHERE q.queue_id = k.queue_id) IS NOT TRUE
            OR (SELECT d.state = {{state.dead}} FROM queuebox.dead d
                WHERE d.queue_id = k.queue_id AND d.position = k.blocked_by) IS NOT TRUE
        FROM queuebox.ordering_key k
        WHERE k.key_id = r.key_id
    ) END
),
heads AS MATERIALIZED (
    SELECT m.ctid AS tid FROM queuebox.message m
    WHERE m.ctid = ANY (ARRAY(SELECT n.tid FROM successors n WHERE NOT n.postponed))
    FOR UPDATE SKIP LOCKED
),
woken AS (
    UPDATE queuebox.ordering_key k
    SET wake_time = clock_timestamp()
    WHERE k.key_id = ANY (ARRAY(SELECT n.key_id FROM successors n WHERE n.tid NOT IN (SELECT h.tid FROM heads h)))
),
promoted AS (
    UPDATE queuebox.message m
    SET {{unpark "(SELECT j.now FROM checked j)"}}
    WHERE m.ctid = ANY (ARRAY(SELECT h.tid FROM heads h))
    RETURNING {{moved_columns}}
)

-- name: complete_follow_ups
-- Records the :follow_ups of a message that this transaction completed (S10).
-- Index: completed_pkey.
UPDATE queuebox.completed c
SET follow_ups = :follow_ups::bigint[]
WHERE c.queue_id = :queue_id::bigint AND c.position = :position::bigint

-- name: diagnose
-- Returns the data that explains why claims (:queue_ids, :positions, :tokens) could not be renewed
-- or settled. For each claim, it reads the message's settlement history and its row in the message,
-- completed or dead table. Takes no locks.
-- Indexes: the position index of each message table.
SELECT clock_timestamp() AS now, u.ord,
    live.state, live.token_matches, live.attempt, live.outcome, live.mark_action, live.mark_dead_reason, live.settle_time,
    live.available_time,
    history.action AS history_action, history.outcome AS history_outcome, history.dead_reason AS history_dead_reason,
    history.settle_time AS history_settle_time, history.available_time AS history_available_time,
    history.others AS other_tokens,
    completed_row.token_matches AS completed_token_matches, completed_row.finish_time AS completed_time,
    completed_row.follow_ups,
    dead_row.token_matches AS dead_token_matches, dead_row.state AS dead_state, dead_row.action AS dead_action,
    dead_row.dead_reason, dead_row.finish_time AS dead_time,
    coalesce(live.create_time, completed_row.create_time, dead_row.create_time) AS create_time
FROM unnest(:queue_ids::bigint[], :positions::bigint[], :tokens::uuid[]) WITH ORDINALITY
    AS u (queue_id, position, token, ord)
LEFT JOIN LATERAL (
    SELECT q.completed_retention_us * interval '1 microsecond' AS completed_retention,
        q.dead_retention_us * interval '1 microsecond' AS dead_retention
    FROM queuebox.queue q WHERE q.queue_id = u.queue_id
) q ON true
LEFT JOIN LATERAL (
    SELECT m.create_time, m.state, m.token IS NOT DISTINCT FROM u.token AS token_matches,
        m.attempt, m.outcome, m.mark_action, m.mark_dead_reason, m.settle_time,
        m.settle_time + m.mark_delay_us * interval '1 microsecond' AS available_time
    FROM queuebox.message m
    WHERE {{join_message "u"}}
) live ON true
LEFT JOIN LATERAL (
    SELECT min(s.action) FILTER (WHERE s.token = u.token) AS action,
        min(s.outcome) FILTER (WHERE s.token = u.token) AS outcome,
        min(s.dead_reason) FILTER (WHERE s.token = u.token) AS dead_reason,
        min(s.settle_time) FILTER (WHERE s.token = u.token) AS settle_time,
        min(s.available_time) FILTER (WHERE s.token = u.token) AS available_time,
        count(*) FILTER (WHERE s.token <> u.token) AS others
    FROM queuebox.settlement s
    WHERE s.queue_id = u.queue_id AND s.position = u.position
      AND s.settle_time + greatest(q.completed_retention, interval '10 minutes') > clock_timestamp()
) history ON true
LEFT JOIN LATERAL (
    SELECT c.token = u.token AS token_matches, c.finish_time, c.follow_ups, c.create_time
    FROM queuebox.completed c
    WHERE c.queue_id = u.queue_id AND c.position = u.position
      AND c.finish_time + q.completed_retention > clock_timestamp()
    LIMIT 1
) completed_row ON true
LEFT JOIN LATERAL (
    SELECT coalesce(d.token = u.token, false) AS token_matches, d.state, d.action, d.dead_reason, d.finish_time,
        d.create_time
    FROM queuebox.dead d
    WHERE d.queue_id = u.queue_id AND d.position = u.position
      AND CASE WHEN d.state = {{state.cancelled}} THEN d.finish_time + q.completed_retention > clock_timestamp()
          ELSE q.dead_retention = interval '0' OR d.finish_time + q.dead_retention > clock_timestamp() END
    LIMIT 1
) dead_row ON true
