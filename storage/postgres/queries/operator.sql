-- Operator actions on one message.

-- name: cancel
-- Cancels the live message (:queue_id, :position, :create_time), waiting up to lock_timeout for its
-- row (S14).
--
-- An unleased message moves to the dead table with its last claim token and no
-- action. A leased message stays with its worker and has cancel_requested set. A
-- settling message, which a client transaction has already settled, is unchanged.
--
-- Returns the new state, NULL for a settling message, or no row if the message is not live.
--
-- Index: message_pkey.
WITH locked AS MATERIALIZED (
    SELECT m.queue_id, m.position, m.state, m.lease_end, m.cancel_requested
    FROM queuebox.message m
    WHERE m.queue_id = :queue_id::bigint AND m.position = :position::bigint AND m.create_time = :create_time::timestamptz
    FOR UPDATE
),
{{cancel_locked}}
SELECT d.now, d.new_state::smallint, {{report (ended "removed" state.cancelled)}} AS reported FROM decided d

-- part: cancel_locked
-- CTEs that cancel the messages of the CTE "locked". The CTE "decided" holds their new states.
-- The clock is read once per row, after the row is locked.
timed AS MATERIALIZED (
    SELECT l.*, clock_timestamp() AS now FROM locked l
),
decided AS MATERIALIZED (
    SELECT t.*,
        CASE WHEN t.state = {{state.pending}} OR (t.state = {{state.processing}} AND t.lease_end <= t.now)
            THEN {{state.cancelled}}
            WHEN t.state = {{state.processing}} THEN {{state.processing}} END AS new_state
    FROM timed t
),
requested AS (
    UPDATE queuebox.message m
    SET cancel_requested = true, replaced = false
    FROM decided d
    WHERE {{join_message "d"}} AND d.new_state = {{state.processing}} AND (NOT d.cancel_requested OR m.replaced)
),
removed AS (
    DELETE FROM queuebox.message m
    USING decided d
    WHERE {{join_message "d"}} AND d.new_state = {{state.cancelled}}
    RETURNING d.now, m.*,
        CASE WHEN m.state = {{state.processing}} THEN {{append_expired}} ELSE m.attempt_history END AS new_history
),
dead AS (
    INSERT INTO queuebox.dead ({{copied_columns}}, attempt_history,
        position, finish_time, ready_time, expire_time, token, priority, attempt, max_attempts, wire_bytes,
        state, action, dead_reason, last_error, reason_code, ordering_key, group_key)
    SELECT {{copied_columns "r"}}, r.new_history,
        r.position, r.now, r.ready_time, r.expire_time, r.token, r.priority, r.attempt, r.max_attempts,
        r.wire_bytes, {{state.cancelled}}, {{action.none}}, {{reason.none}}, r.last_error, r.reason_code,
        {{key_name "r"}}, r.group_key
    FROM removed r
)

-- name: revoke
-- Revokes the claim made at :claim_time on the message (:queue_id, :position, :create_time) (S8). If
-- :refund is true, the delivery attempt is not counted. The statement waits up to lock_timeout for
-- the row and acts only on a live lease.
--
-- The message becomes ready, canceled if that was requested, or dead if it has
-- expired or has no attempts left. The history records the token with the revoke action, so
-- that the claim is reported as lost rather than settled. Returns no row if the message is not
-- live, and a NULL outcome if it is not leased with that claim.
-- A parked message has no lease, even if the clock is set back to before its lease end (D20).
--
-- Indexes: message_pkey, queue_pkey, ordering_key_pkey.
WITH locked AS MATERIALIZED (
    SELECT m.queue_id, m.position, m.state, m.token, m.lease_end, m.expire_time, m.attempt, m.max_attempts,
        m.cancel_requested, m.worker_id, m.stage, m.claim_time
    FROM queuebox.message m
    -- Fence: the id. The other checks follow below, once the row is locked.
    WHERE m.queue_id = :queue_id::bigint AND m.position = :position::bigint AND m.create_time = :create_time::timestamptz
    FOR UPDATE
),
-- Read the clock once per row, after the row is locked.
timed AS MATERIALIZED (
    SELECT l.*, clock_timestamp() AS now FROM locked l
),
decided AS MATERIALIZED (
    SELECT t.*,
        -- Fence: state and lease. An operator has no token, so the claim time identifies the claim.
        (CASE WHEN t.state <> {{state.processing}} OR t.lease_end <= t.now OR t.stage = {{stage.parked}} THEN NULL
            WHEN t.claim_time IS DISTINCT FROM :claim_time::timestamptz THEN NULL
            WHEN t.cancel_requested THEN {{outcome.cancelled}}
            WHEN t.expire_time <= t.now THEN {{outcome.dead}}
            WHEN NOT :refund::boolean AND t.max_attempts > 0 AND t.attempt >= t.max_attempts THEN {{outcome.dead}}
            ELSE {{outcome.released}} END)::smallint AS outcome,
        (CASE WHEN t.cancel_requested THEN {{reason.none}}
            WHEN t.expire_time <= t.now THEN {{reason.expired}}
            WHEN NOT :refund AND t.max_attempts > 0 AND t.attempt >= t.max_attempts THEN {{reason.attempts_exhausted}}
            ELSE {{reason.none}} END)::smallint AS dead_reason
    FROM timed t
),
returned AS (
    UPDATE queuebox.message m
    SET state = {{state.pending}}, stage = {{pending_stage "m" "false"}},
        ready_time = d.now,
        attempt_history = {{append_attempt (print failure.revoked) "d.now" "''"}},
        attempt = m.attempt - CASE WHEN :refund THEN 1 ELSE 0 END,
        token = NULL, lease_end = NULL, lease_ms = NULL
    FROM decided d
    WHERE {{join_message "d"}} AND d.outcome = {{outcome.released}}
    RETURNING {{moved_columns}}
),
removed AS (
    DELETE FROM queuebox.message m
    USING decided d
    WHERE {{join_message "d"}} AND d.outcome IN ({{outcome.dead}}, {{outcome.cancelled}})
    RETURNING d.outcome AS decided, d.dead_reason, d.now, m.*,
        {{append_attempt (print failure.revoked) "d.now" "''"}} AS new_history
),
dead AS (
    INSERT INTO queuebox.dead ({{copied_columns}}, attempt_history,
        position, finish_time, ready_time, expire_time, token, priority, attempt, max_attempts, wire_bytes,
        state, action, dead_reason, last_error, reason_code, ordering_key, group_key)
    SELECT {{copied_columns "r"}}, r.new_history,
        r.position, r.now, r.ready_time, r.expire_time, r.token, r.priority,
        r.attempt - CASE WHEN :refund THEN 1 ELSE 0 END, r.max_attempts, r.wire_bytes,
        CASE r.decided WHEN {{outcome.cancelled}} THEN {{state.cancelled}} ELSE {{state.dead}} END, {{action.revoke}},
        r.dead_reason, r.last_error, r.reason_code, {{key_name "r"}}, r.group_key
    FROM removed r
),
{{block_keys (print "r.decided = " outcome.dead)}},
history AS (
    INSERT INTO queuebox.settlement (queue_id, position, token, settle_time, available_time, action, outcome, dead_reason)
    SELECT d.queue_id, d.position, d.token, d.now, CASE WHEN d.outcome = {{outcome.released}} THEN d.now END,
        {{action.revoke}}, d.outcome, d.dead_reason
    FROM decided d
    WHERE d.outcome IS NOT NULL
)
SELECT d.outcome, d.worker_id,
    {{report (moved "returned" "true") (ended "removed" (state_after "r.decided"))}} AS reported
FROM decided d
