-- Ends messages that can no longer be claimed, and corrects times after a clock step.

-- name: sweep_queues
-- Lists the queues, other than :known, that have undeliverable messages, each with the earliest
-- sweep_time. Unless :window_us is NULL, it looks only that far back. Takes no locks.
-- Indexes: queue_pkey, message_sweep, ordering_key_pkey, batch_wake, incoming_pkey, marked_pkey.
SELECT clock_timestamp() AS now, due.queue_ids, due.times,
    (extract(epoch FROM clock_timestamp() - statement_timestamp()) * 1000000)::bigint AS took_us,
    :check_keys::boolean AND (SELECT k.key_id FROM queuebox.ordering_key k ORDER BY k.key_id DESC
        LIMIT 1) IS NULL
        AND (SELECT b.wake_time FROM queuebox.batch b WHERE b.wake_time <= statement_timestamp() + interval '1 minute'
            ORDER BY b.wake_time DESC LIMIT 1) IS NULL AS no_keys,
    :incoming_xid::text IS NOT NULL AND :marked_xid::text IS NOT NULL
        AND (SELECT i.seq FROM queuebox.incoming i WHERE i.xid >= {{scan_start ":incoming_xid"}} AND i.refusal IS NULL
            ORDER BY i.xid, i.seq LIMIT 1) IS NULL
        AND (SELECT k.seq FROM queuebox.marked k WHERE k.xid >= {{scan_start ":marked_xid"}} ORDER BY k.xid, k.seq
            LIMIT 1) IS NULL
        AS no_client_tx
FROM (
    SELECT array_agg(q.queue_id) AS queue_ids, array_agg(f.sweep_time) AS times
    FROM queuebox.queue q
    CROSS JOIN LATERAL (
        SELECT m.sweep_time FROM queuebox.message m
        WHERE m.queue_id = q.queue_id AND m.sweep_time <= (SELECT statement_timestamp())
          AND m.sweep_time >= (SELECT coalesce(statement_timestamp() - :window_us::bigint * interval '1 microsecond', '-infinity'))
        ORDER BY m.sweep_time LIMIT 1
    ) f
    WHERE q.queue_id NOT IN (SELECT unnest(:known::bigint[]))
) due

-- name: sweep_page
-- Returns, for each cursor (:queue_ids, :positions, :times), the next :limit undeliverable messages
-- of its queue. Takes no locks.
-- Index: message_sweep.
SELECT c.queue_id, m.position, m.sweep_time
FROM unnest(:queue_ids::bigint[], :positions::bigint[], :times::timestamptz[]) AS c (queue_id, position, sweep_time)
CROSS JOIN LATERAL (
    SELECT m.position, m.sweep_time FROM queuebox.message m
    WHERE m.queue_id = c.queue_id AND (m.sweep_time, m.position) > (c.sweep_time, c.position)
      AND m.sweep_time <= statement_timestamp()
    ORDER BY m.sweep_time, m.position
    LIMIT :limit::bigint
) m

-- name: sweep
-- Moves those of the listed messages that can no longer be claimed to the dead table (C18, E7, S14).
-- It finds candidates without locks, then locks and rechecks them, skipping locked rows. Leased and
-- settling messages are never moved. :max_rows and :max_bytes limit what it moves. Any other member
-- whose lease has expired waits for a slot again (G3).
--
-- If :ordered is false, keyed messages are only reported. The caller moves them in a
-- second run, with :ordered true, between try_lock_keys and "promote".
--
-- Index: message_pkey.
WITH listed AS MATERIALIZED (
    SELECT m.queue_id, m.position, m.sweep_time, m.payload_bytes
    FROM (SELECT DISTINCT u.queue_id, u.position FROM unnest(:queue_ids::bigint[], :positions::bigint[])
        AS u (queue_id, position)) u
    JOIN queuebox.message m ON {{join_message "u"}}
),
due AS MATERIALIZED (
    SELECT l.queue_id, l.position, l.payload_bytes, (l.position & 1) = 1 AS keyed
    FROM listed l
    WHERE l.sweep_time <= clock_timestamp()
),
ending AS MATERIALIZED (
    SELECT d.queue_id, d.position,
        row_number() OVER w AS rank, sum(d.payload_bytes) OVER w AS bytes
    FROM due d
    WHERE d.keyed = :ordered::boolean
    WINDOW w AS (ORDER BY d.queue_id, d.position ROWS UNBOUNDED PRECEDING)
),
keys AS MATERIALIZED (
    SELECT {{locked_key_ids}} AS ids
),
locked AS MATERIALIZED (
    SELECT m.queue_id, m.position, m.state, m.lease_end, m.expire_time, m.attempt, m.max_attempts, m.cancel_requested,
        m.stage, m.group_key
    FROM (
        SELECT e.queue_id, e.position FROM ending e
        WHERE e.rank = 1 OR (e.rank <= :max_rows::bigint AND e.bytes <= :max_bytes::bigint)
        ORDER BY e.queue_id, e.position
    ) e
    JOIN queuebox.message m ON {{join_message "e"}}
    WHERE CASE WHEN m.key_id IS NOT NULL THEN m.key_id = ANY ((SELECT k.ids FROM keys k)::bigint[]) ELSE true END
    FOR UPDATE OF m SKIP LOCKED
),
-- Read the clock once per row, after the row is locked.
timed AS MATERIALIZED (
    SELECT l.*, clock_timestamp() AS now FROM locked l
),
-- end_reason is NULL if the message stays, and "none" if it is canceled.
decided AS MATERIALIZED (
    SELECT t.queue_id, t.position, t.now, t.stage, t.state = {{state.processing}} AND t.group_key IS NOT NULL AS leased_member,
        CASE WHEN t.cancel_requested THEN {{reason.none}}
            WHEN t.expire_time <= t.now THEN {{reason.expired}}
            WHEN t.state = {{state.processing}} AND t.max_attempts > 0 AND t.attempt >= t.max_attempts
                THEN {{reason.lease_expired}} END AS end_reason
    FROM timed t
    WHERE t.state = {{state.pending}} OR (t.state = {{state.processing}} AND t.lease_end <= t.now)
),
-- The token stays, so that its worker is told that the lease expired.
requeued AS (
    UPDATE queuebox.message m
    SET state = {{state.pending}}, attempt_history = {{append_expired}}, lease_end = NULL, lease_ms = NULL,
        stage = CASE WHEN {{in_line}} THEN m.stage ELSE {{stage.waiting}} END,
        ready_time = CASE WHEN {{in_line}} THEN m.ready_time ELSE d.now END
    FROM decided d
    WHERE {{join_message "d"}} AND d.end_reason IS NULL AND d.leased_member
    RETURNING d.stage AS old_stage, m.create_time, m.worker_id, {{moved_columns}}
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
        state, action, dead_reason, last_error, reason_code, ordering_key, group_key)
    SELECT {{copied_columns "r"}}, r.new_history,
        r.position, r.now, r.ready_time, r.expire_time, r.token, r.priority, r.attempt, r.max_attempts,
        r.wire_bytes, CASE WHEN r.cancel_requested THEN {{state.cancelled}} ELSE {{state.dead}} END, {{action.none}},
        r.end_reason, r.last_error, r.reason_code, {{key_name "r"}}, r.group_key
    FROM removed r
),
{{block_keys "NOT r.cancel_requested"}}
SELECT clock_timestamp() AS now,
    swept.queue_ids, swept.positions, swept.create_times, swept.reasons, swept.claimed, swept.workers, swept.requeued,
    {{report (moved "requeued" (print "r.old_stage = " stage.ready))
        (ended "removed" (print "CASE WHEN r.cancel_requested THEN " state.cancelled " ELSE " state.dead " END"))}} AS reported,
    deferred.queue_ids AS left_queue_ids, deferred.positions AS left_positions,
    resume.queue_id AS resume_queue_id, resume.position AS resume_position
FROM (
    SELECT array_agg(r.queue_id) AS queue_ids, array_agg(r.position) AS positions, array_agg(r.create_time) AS create_times,
        array_agg(r.end_reason::smallint) AS reasons,
        array_agg(r.claimed) AS claimed, array_agg(coalesce(r.worker_id, '')) AS workers, array_agg(r.requeued) AS requeued
    FROM (
        SELECT r.queue_id, r.position, r.create_time, r.worker_id, r.end_reason, r.state = {{state.processing}} AS claimed,
            false AS requeued
        FROM removed r
        UNION ALL
        SELECT r.queue_id, r.position, r.create_time, r.worker_id, {{reason.none}}, true, true FROM requeued r
    ) r
) swept
CROSS JOIN (
    SELECT array_agg(d.queue_id) AS queue_ids, array_agg(d.position) AS positions
    FROM due d WHERE d.keyed AND NOT :ordered
) deferred
-- If the row or byte limit was reached, the caller resumes after the last message within it.
LEFT JOIN LATERAL (
    SELECT e.queue_id, e.position
    FROM ending e
    WHERE (e.rank = 1 OR (e.rank <= :max_rows::bigint AND e.bytes <= :max_bytes::bigint))
      AND EXISTS (SELECT 1 FROM ending o WHERE o.rank > 1
          AND (o.rank > :max_rows::bigint OR o.bytes > :max_bytes::bigint))
    ORDER BY e.rank DESC LIMIT 1
) resume ON true

-- name: correct_times
-- Scans the :limit messages after (:queue_id, :position), and corrects the ready times and lease
-- ends that are more than a second too far in the future (D20). A corrected lease restarts now with
-- its full duration, so it never ends before its worker expects. Skips locked rows. Returns the last
-- message unless the scan has ended.
-- Index: message_pkey.
WITH page AS MATERIALIZED (
    SELECT m.queue_id, m.position, m.state, m.stage, m.ready_time, m.lease_end, m.lease_ms
    FROM queuebox.message m
    WHERE (m.queue_id, m.position) > (:queue_id::bigint, :position::bigint)
    ORDER BY m.queue_id, m.position
    LIMIT :limit::bigint
),
ahead AS MATERIALIZED (
    SELECT p.queue_id, p.position FROM page p
    WHERE p.state <> {{state.settling}} AND p.stage = {{stage.ready}}
      AND p.ready_time > (SELECT clock_timestamp() + interval '1 second')
       OR p.state = {{state.processing}}
           AND p.lease_end > clock_timestamp() + (p.lease_ms + 1000::bigint) * interval '1 millisecond'
),
locked AS MATERIALIZED (
    SELECT m.tid
    FROM ahead a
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
    WHERE m.ctid = ANY (ARRAY(SELECT l.tid FROM locked l))
)
SELECT EXISTS (SELECT FROM ahead) AS found, resume.queue_id, resume.position
FROM (SELECT 1) one
LEFT JOIN (SELECT p.queue_id, p.position FROM page p OFFSET :limit::bigint - 1) resume ON true
