-- Ends messages that can no longer be claimed.

-- name: sweep
-- Moves messages that can no longer be claimed to the dead table (C18, E7, S14). It finds
-- candidates without locks, then locks and rechecks them, skipping locked rows. Leased and settling
-- messages are never moved. The result also reports claimable messages that scan cursors may have
-- missed (W7).
--
-- If :ordered is false, messages with ordering keys are only reported. The caller moves them in a
-- second run, with :ordered true, between try_lock_keys and "promote". If :max_rows is 0, all
-- messages are only reported.
--
-- Indexes: message_pkey, ordering_key_pkey, incoming_pkey, marked_pkey.
WITH page AS MATERIALIZED (
    SELECT m.queue_id, m.position, m.state, m.lease_end, m.expire_time, m.attempt, m.max_attempts, m.cancel_requested,
        m.payload_bytes, m.stage, m.ready_time, m.lease_ms
    FROM (SELECT DISTINCT u.queue_id, u.position FROM unnest(:queue_ids::bigint[], :positions::bigint[])
        AS u (queue_id, position)) u
    JOIN queuebox.message m ON {{join_message "u"}}
    UNION ALL
    SELECT * FROM (
        SELECT m.*
        FROM unnest(:from_queues::bigint[], :from_positions::bigint[], :to_queues::bigint[], :to_positions::bigint[])
            AS s (from_queue, from_position, to_queue, to_position)
        CROSS JOIN LATERAL (
            SELECT m.queue_id, m.position, m.state, m.lease_end, m.expire_time, m.attempt, m.max_attempts,
                m.cancel_requested,
                m.payload_bytes, m.stage, m.ready_time, m.lease_ms
            FROM queuebox.message m
            WHERE (m.queue_id, m.position) >= (s.from_queue, s.from_position)
              AND (m.queue_id, m.position) < (s.to_queue, s.to_position)
            ORDER BY m.queue_id, m.position
            LIMIT :limit::bigint
        ) m
        LIMIT :limit::bigint
    ) p
),
due AS MATERIALIZED (
    SELECT p.queue_id, p.position, p.payload_bytes, (p.position & 1) = 1 AS keyed
    FROM page p
    WHERE (p.state = {{state.pending}} OR (p.state = {{state.processing}} AND p.lease_end <= clock_timestamp()))
      AND (p.cancel_requested OR p.expire_time <= clock_timestamp()
        OR (p.state = {{state.processing}} AND p.max_attempts > 0 AND p.attempt >= p.max_attempts))
),
-- If the clock was set back, correct the ready times and lease ends that are now more than a second
-- too far in the future (D20). A corrected lease restarts now with its full duration, so it never
-- ends before its worker expects.
ahead AS MATERIALIZED (
    SELECT m.tid
    FROM (
        SELECT p.queue_id, p.position FROM page p
        WHERE p.state <> {{state.settling}} AND p.stage = {{stage.ready}}
          AND p.ready_time > (SELECT clock_timestamp() + interval '1 second')
           OR p.state = {{state.processing}}
               AND p.lease_end > clock_timestamp() + (p.lease_ms + 1000::bigint) * interval '1 millisecond'
        EXCEPT
        SELECT d.queue_id, d.position FROM due d
    ) a
    CROSS JOIN LATERAL (
        SELECT m.ctid AS tid FROM queuebox.message m
        WHERE m.queue_id = a.queue_id AND m.position = a.position
        FOR UPDATE SKIP LOCKED
    ) m
),
corrected AS (
    UPDATE queuebox.message m
    SET ready_time = least(m.ready_time, statement_timestamp()),
        lease_end = least(m.lease_end, clock_timestamp() + m.lease_ms * interval '1 millisecond')
    WHERE m.ctid = ANY (ARRAY(SELECT a.tid FROM ahead a))
),
ending AS MATERIALIZED (
    SELECT d.queue_id, d.position,
        row_number() OVER w AS rank, sum(d.payload_bytes) OVER w AS bytes
    FROM due d
    WHERE d.keyed = :ordered::boolean AND :max_rows::bigint > 0
    WINDOW w AS (ORDER BY d.queue_id, d.position ROWS UNBOUNDED PRECEDING)
),
keys AS MATERIALIZED (
    SELECT {{locked_key_ids}} AS ids
),
locked AS MATERIALIZED (
    SELECT m.queue_id, m.position, m.state, m.lease_end, m.expire_time, m.attempt, m.max_attempts, m.cancel_requested
    FROM (
        SELECT e.queue_id, e.position FROM ending e
        WHERE e.rank = 1 OR (e.rank <= :max_rows::bigint AND e.bytes <= :max_bytes::bigint)
        ORDER BY e.queue_id, e.position
    ) e
    JOIN queuebox.message m ON {{join_message "e"}}
    WHERE CASE WHEN :ordered THEN m.key_id = ANY ((SELECT k.ids FROM keys k)::bigint[]) ELSE true END
    FOR UPDATE OF m SKIP LOCKED
),
-- Read the clock once per row, after the row is locked.
timed AS MATERIALIZED (
    SELECT l.*, clock_timestamp() AS now FROM locked l
),
-- end_reason is NULL if the message stays, and "none" if it is canceled.
decided AS MATERIALIZED (
    SELECT t.queue_id, t.position, t.now,
        CASE WHEN t.cancel_requested THEN {{reason.none}}
            WHEN t.expire_time <= t.now THEN {{reason.expired}}
            WHEN t.state = {{state.processing}} AND t.max_attempts > 0 AND t.attempt >= t.max_attempts
                THEN {{reason.lease_expired}} END AS end_reason
    FROM timed t
    WHERE t.state = {{state.pending}} OR (t.state = {{state.processing}} AND t.lease_end <= t.now)
),
removed AS (
    DELETE FROM queuebox.message m
    USING decided d
    WHERE {{join_message "d"}} AND d.end_reason IS NOT NULL
    RETURNING d.end_reason, d.now, m.*,
        CASE WHEN m.state = {{state.processing}} THEN {{append_expired}} ELSE m.attempt_history END AS new_history
),
-- Keep the last claim token with no action, so that a worker that presents the token
-- is told that its claim was lost.
dead AS (
    INSERT INTO queuebox.dead ({{copied_columns}}, attempt_history,
        position, finish_time, ready_time, expire_time, token, priority, attempt, max_attempts, wire_bytes,
        state, action, dead_reason, last_error, reason_code, ordering_key)
    SELECT {{copied_columns "r"}}, r.new_history,
        r.position, r.now, r.ready_time, r.expire_time, r.token, r.priority, r.attempt, r.max_attempts,
        r.wire_bytes, CASE WHEN r.cancel_requested THEN {{state.cancelled}} ELSE {{state.dead}} END, {{action.none}},
        r.end_reason, r.last_error, r.reason_code, {{key_name "r"}}
    FROM removed r
),
{{block_keys "NOT r.cancel_requested"}}
SELECT clock_timestamp() AS now,
    swept.queue_ids, swept.positions, swept.create_times, swept.reasons, swept.claimed, swept.workers,
    deferred.queue_ids AS left_queue_ids, deferred.positions AS left_positions,
    resume.queue_id AS resume_queue_id, resume.position AS resume_position, resume.truncated,
    scanned.newest, scanned.us AS took_us, scanned.queue_ids AS scanned_queue_ids, scanned.positions AS scanned_positions,
    overdue.queue_ids AS overdue_queue_ids, overdue.ready_times AS overdue_times,
    :check_keys::boolean AND (SELECT k.key_id FROM queuebox.ordering_key k ORDER BY k.key_id DESC
        LIMIT 1) IS NULL AS no_keys,
    :incoming_xid::text IS NOT NULL AND :marked_xid::text IS NOT NULL
        AND (SELECT i.seq FROM queuebox.incoming i WHERE i.xid >= {{scan_start ":incoming_xid"}} AND i.refusal IS NULL
            ORDER BY i.xid, i.seq LIMIT 1) IS NULL
        AND (SELECT k.seq FROM queuebox.marked k WHERE k.xid >= {{scan_start ":marked_xid"}} ORDER BY k.xid, k.seq
            LIMIT 1) IS NULL
        AS no_client_tx
FROM (
    SELECT array_agg(r.queue_id) AS queue_ids, array_agg(r.position) AS positions, array_agg(r.create_time) AS create_times,
        array_agg(r.end_reason::smallint) AS reasons,
        array_agg(r.state = {{state.processing}}) AS claimed, array_agg(coalesce(r.worker_id, '')) AS workers
    FROM removed r
) swept
CROSS JOIN (
    SELECT array_agg(d.queue_id) AS queue_ids, array_agg(d.position) AS positions
    FROM due d WHERE (d.keyed OR :max_rows::bigint = 0) AND NOT :ordered
) deferred
LEFT JOIN LATERAL (
    SELECT * FROM (
        -- If the row or byte limit was reached, the next sweep resumes after the last message
        -- moved.
        SELECT e.queue_id, e.position, true AS truncated
        FROM ending e
        WHERE (e.rank = 1 OR (e.rank <= :max_rows::bigint AND e.bytes <= :max_bytes::bigint))
          AND EXISTS (SELECT 1 FROM ending o WHERE o.rank > 1
              AND (o.rank > :max_rows::bigint OR o.bytes > :max_bytes::bigint))
        ORDER BY e.rank DESC LIMIT 1
    ) early
    UNION ALL
    SELECT * FROM (
        -- Otherwise, if the scan reached its row limit, resume after the last message scanned.
        SELECT p.queue_id, p.position, false
        FROM page p
        WHERE :limit::bigint > 0 AND (SELECT count(*) FROM page) >= :limit::bigint
        ORDER BY p.queue_id DESC, p.position DESC LIMIT 1
    ) late
    LIMIT 1
) resume ON true
-- Return the highest position scanned and the duration of the scan. If the scan took :slow_page_us
-- or more, also return the id of every message scanned, so that later sweeps can skip the gaps
-- between them.
CROSS JOIN LATERAL (
    SELECT n.newest, n.us,
        CASE WHEN n.us >= :slow_page_us::bigint
            THEN (SELECT array_agg(p.queue_id ORDER BY p.queue_id, p.position) FROM page p) END AS queue_ids,
        CASE WHEN n.us >= :slow_page_us::bigint
            THEN (SELECT array_agg(p.position ORDER BY p.queue_id, p.position) FROM page p) END AS positions
    FROM (
        SELECT max(p.position) AS newest,
            (extract(epoch FROM clock_timestamp() - statement_timestamp()) * 1000000)::bigint AS us
        FROM page p
    ) n
) scanned
CROSS JOIN (
    SELECT array_agg(o.queue_id) AS queue_ids, array_agg(o.ready_time) AS ready_times
    FROM (
        SELECT p.queue_id, min(p.ready_time) AS ready_time
        FROM page p
        WHERE (p.state = {{state.processing}} AND p.stage = {{stage.ready}} AND p.lease_end <= clock_timestamp()
            AND p.ready_time < p.lease_end
               -- Also report delayed messages that have been due for 3 seconds. Claims may have
               -- skipped them while they were locked.
            OR p.state = {{state.pending}} AND p.stage = {{stage.delayed}}
                AND p.ready_time <= clock_timestamp() - interval '3 seconds')
          AND NOT p.cancel_requested
          AND (p.expire_time IS NULL OR p.expire_time > clock_timestamp())
          AND (p.max_attempts = 0 OR p.attempt < p.max_attempts)
        GROUP BY p.queue_id
    ) o
) overdue
