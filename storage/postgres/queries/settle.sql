-- Applies a batch of settlements, passed as parallel arrays with one element per settlement. It
-- locks each row by id, state and token, and then checks the lease of the locked row (S2, S13). The
-- CASE makes the planner look up each message by its id. Locked rows are skipped, so a claim
-- missing from the result is not necessarily lost. If two settlements refer to one message, the
-- first is applied. For messages with ordering keys, this runs between lock_keys.sql and
-- promote.sql.
--
-- Actions: 1 complete, 2 retry, 3 dead-letter, 4 release.
-- Outcomes: 1 completed, 2 retried, 3 dead, 4 released, 5 canceled.
--
-- Indexes: message_pkey, queue_pkey, ordering_key_pkey.
WITH locked AS MATERIALIZED (
    SELECT u.ord, u.token, u.action, u.delay_us, u.error, u.reason_code, u.result,
        m.queue_id, m.position, m.lease_end, m.attempt, m.max_attempts, m.expire_time, m.cancel_requested
    FROM unnest($1::bigint[], $2::bigint[], $3::uuid[], $4::smallint[], $5::bigint[], $6::text[], $7::text[], $8::bytea[])
        WITH ORDINALITY AS u (queue_id, position, token, action, delay_us, error, reason_code, result, ord)
    JOIN queuebox.message m ON {{join_message "u"}}
        AND CASE WHEN m.token = u.token THEN m.state = 1 ELSE false END
    FOR UPDATE OF m{{if ne . "wait"}} SKIP LOCKED{{end}}
),
-- Read the clock once per row, after the row is locked.
timed AS MATERIALIZED (
    SELECT l.*, clock_timestamp() AS now FROM locked l
),
checked AS MATERIALIZED (
    SELECT DISTINCT ON (t.queue_id, t.position) t.*,
        CASE WHEN t.action = 1 THEN 1
            WHEN t.action = 3 THEN 3
            WHEN t.cancel_requested THEN 5
            WHEN t.expire_time <= t.now THEN 3
            WHEN t.action = 4 THEN 4
            WHEN t.max_attempts > 0 AND t.attempt >= t.max_attempts THEN 3
            ELSE 2 END AS outcome,
        CASE WHEN t.action = 1 THEN 0
            WHEN t.action = 3 THEN 1
            WHEN t.cancel_requested THEN 0
            WHEN t.expire_time <= t.now THEN 4
            WHEN t.action = 4 THEN 0
            WHEN t.max_attempts > 0 AND t.attempt >= t.max_attempts THEN 2
            ELSE 0 END AS dead_reason
    FROM timed t
    WHERE t.lease_end > t.now
    ORDER BY t.queue_id, t.position, t.ord
),
-- A retry without an explicit delay uses the queue's policy: min * multiplier ^ (attempt - 1),
-- capped at max and reduced by random jitter. The exponent is clamped to prevent overflow.
decided AS MATERIALIZED (
    SELECT j.*,
        CASE WHEN j.outcome IN (2, 4) THEN j.now + interval '1 microsecond' * coalesce(j.delay_us, (
            SELECT CASE WHEN q.retry_min_us <= 0 OR q.retry_multiplier <= 0 THEN 0
                ELSE round((1 - q.retry_jitter * random()) * least(q.retry_max_us,
                    q.retry_min_us * exp(least(600, greatest(-600, (j.attempt - 1) * ln(q.retry_multiplier)))))) END
            FROM queuebox.queue q WHERE q.queue_id = j.queue_id
        )) END AS available_time
    FROM checked j
),
returned AS (
    UPDATE queuebox.message m
    SET state = 0,
        stage = CASE WHEN d.available_time > d.now THEN 1 ELSE 0 END,
        ready_time = d.available_time,
        attempt = m.attempt - CASE WHEN d.outcome = 4 THEN 1 ELSE 0 END,
        last_error = CASE WHEN d.action = 2 THEN d.error ELSE m.last_error END,
        reason_code = CASE WHEN d.action = 2 THEN d.reason_code ELSE m.reason_code END,
        metadata = CASE WHEN d.action = 2 THEN {{append_attempt "2" "d.now" "d.error"}} ELSE m.metadata END,
        token = NULL, lease_end = NULL, lease_ms = NULL
    FROM decided d
    WHERE {{join_message "d"}} AND d.outcome IN (2, 4)
),
removed AS (
    DELETE FROM queuebox.message m
    USING decided d
    WHERE {{join_message "d"}} AND d.outcome IN (1, 3, 5)
    RETURNING d.action, d.outcome AS decided, d.dead_reason, d.now, d.error, d.reason_code AS code, d.result, m.*,
        CASE WHEN d.action IN (2, 3) THEN {{append_attempt "d.action" "d.now" "d.error"}} ELSE m.metadata END AS new_metadata
),
completed AS (
    INSERT INTO queuebox.completed ({{copied_columns}},
        position, finish_time, ready_time, expire_time, token, priority, attempt, max_attempts, last_error,
        reason_code, ordering_key, result)
    SELECT {{copied_columns "r"}},
        r.position, r.now, r.ready_time, r.expire_time, r.token, r.priority, r.attempt, r.max_attempts,
        r.last_error, r.reason_code, (SELECT k.name FROM queuebox.ordering_key k WHERE k.key_id = r.key_id),
        r.result
    FROM removed r
    WHERE r.decided = 1
),
dead AS (
    INSERT INTO queuebox.dead ({{copied_columns}},
        position, finish_time, ready_time, expire_time, token, priority, attempt, max_attempts, wire_bytes,
        state, action, dead_reason, last_error, reason_code, ordering_key)
    SELECT {{copied_columns "r" "r.new_metadata"}},
        r.position, r.now, r.ready_time, r.expire_time, r.token, r.priority, r.attempt, r.max_attempts,
        r.wire_bytes, CASE r.decided WHEN 5 THEN 5 ELSE 4 END, r.action, r.dead_reason,
        CASE WHEN r.action = 4 THEN r.last_error ELSE r.error END,
        CASE WHEN r.action = 4 THEN r.reason_code ELSE r.code END,
        (SELECT k.name FROM queuebox.ordering_key k WHERE k.key_id = r.key_id)
    FROM removed r
    WHERE r.decided IN (3, 5)
),
-- In a BLOCK_ON_DEAD queue, dead-lettering the head of an ordering key blocks the key's later
-- messages (O7). The caller has locked the key. If two of its messages are dead, blocked_by records
-- the later one.
blocking AS MATERIALIZED (
    SELECT k.tid, r.position
    FROM removed r CROSS JOIN LATERAL (
        SELECT k.ctid AS tid FROM queuebox.ordering_key k WHERE k.key_id = r.key_id LIMIT 1
    ) k
    WHERE r.decided = 3 AND r.key_id IS NOT NULL AND r.stage < 2
      AND (SELECT q.ordering_mode = 2 FROM queuebox.queue q WHERE q.queue_id = r.queue_id)
),
blocked AS (
    UPDATE queuebox.ordering_key k
    SET blocked_by = greatest(k.blocked_by, b.position)
    FROM blocking b
    WHERE k.ctid = b.tid
),
history AS (
    INSERT INTO queuebox.settlement (queue_id, position, token, settle_time, available_time, action, outcome, dead_reason)
    SELECT d.queue_id, d.position, d.token, d.now, d.available_time, d.action, d.outcome, d.dead_reason
    FROM decided d
    WHERE d.outcome <> 1
)
SELECT clock_timestamp(), d.ord, d.outcome, d.dead_reason, d.now, d.available_time
FROM (SELECT 1) one LEFT JOIN (
    SELECT ord, outcome, dead_reason, now, available_time FROM decided
    UNION ALL
    -- These leases had expired when checked under the row lock, so the claims are definitely lost.
    SELECT t.ord, NULL, NULL, NULL, NULL FROM timed t WHERE t.lease_end <= t.now
) d ON true
