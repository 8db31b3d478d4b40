-- Applies settlement marks that this transaction has locked, with the same effect as settle.sql.
-- The parameters list rows of the marked table: $1 transaction ids, $2 sequence numbers, $3 queue
-- ids and $4 positions.
--
-- A mark is left for the next run if another transaction has locked its message, or if this
-- transaction has not locked the message's ordering key. A mark is discarded if its message is gone
-- or no longer settling.
--
-- finish_time is the mark's settle_time. A retried message becomes ready at settle_time plus its
-- delay, but no earlier than now, because a scan cursor could skip a ready time in the past.
-- Without a delay it is ready now, even if the clock has been set back (D20).
--
-- Indexes: message_pkey, marked_pkey.
WITH taken AS MATERIALIZED (
    SELECT * FROM unnest($1::text[], $2::bigint[], $3::bigint[], $4::bigint[]) AS u (xid, seq, queue_id, position)
),
keys AS MATERIALIZED (
    SELECT string_to_array(current_setting('queuebox.keys', true), ',')::bigint[] AS ids
),
locked AS MATERIALIZED (
    SELECT m.queue_id, m.position, m.create_time, m.state, m.outcome AS decided, m.mark_action AS action, m.settle_time AS settled,
        m.token AS settle_token, coalesce(m.mark_dead_reason, 0) AS reason,
        m.settle_time + m.mark_delay_us * interval '1 microsecond' AS available_time,
        m.mark_error AS new_error, m.mark_reason_code AS new_code, m.mark_result AS new_result
    FROM (SELECT DISTINCT t.queue_id, t.position FROM taken t ORDER BY t.queue_id, t.position) t
    JOIN queuebox.message m ON {{join_message "t"}}
    WHERE CASE WHEN t.position & 1 = 1 THEN m.key_id = ANY ((SELECT k.ids FROM keys k)::bigint[]) ELSE true END
    FOR UPDATE OF m SKIP LOCKED
),
timed AS MATERIALIZED (
    SELECT l.*, clock_timestamp() AS now FROM locked l WHERE l.state = 3
),
returned AS (
    UPDATE queuebox.message m
    SET state = 0,
        stage = CASE WHEN d.available_time > greatest(d.settled, d.now) THEN 1 ELSE 0 END,
        ready_time = greatest(nullif(d.available_time, d.settled), d.now),
        last_error = d.new_error, reason_code = d.new_code, metadata = {{append_marked}},
        token = NULL, lease_end = NULL, lease_ms = NULL,
        outcome = NULL, mark_action = NULL, mark_dead_reason = NULL, settle_time = NULL, mark_delay_us = NULL,
        mark_error = NULL, mark_reason_code = NULL, mark_result = NULL
    FROM timed d
    WHERE {{join_message "d"}} AND d.decided = 2
    RETURNING m.queue_id, m.position, m.ready_time
),
removed AS (
    DELETE FROM queuebox.message m
    USING timed d
    WHERE {{join_message "d"}} AND d.decided IN (1, 3, 5)
    RETURNING d.decided, d.action, d.reason, d.settled, d.new_error, d.new_code, d.new_result, m.*,
        CASE WHEN d.decided <> 1 THEN {{append_marked}} END AS new_metadata
),
completed AS (
    INSERT INTO queuebox.completed ({{copied_columns}},
        position, finish_time, ready_time, expire_time, token, priority, attempt, max_attempts, last_error,
        reason_code, ordering_key, result)
    SELECT {{copied_columns "r"}},
        r.position, r.settled, r.ready_time, r.expire_time, r.token, r.priority, r.attempt, r.max_attempts,
        r.last_error, r.reason_code, (SELECT k.name FROM queuebox.ordering_key k WHERE k.key_id = r.key_id),
        r.new_result
    FROM removed r
    WHERE r.decided = 1
),
dead AS (
    INSERT INTO queuebox.dead ({{copied_columns}},
        position, finish_time, ready_time, expire_time, token, priority, attempt, max_attempts, wire_bytes,
        state, action, dead_reason, last_error, reason_code, ordering_key)
    SELECT {{copied_columns "r" "r.new_metadata"}},
        r.position, r.settled, r.ready_time, r.expire_time, r.token, r.priority, r.attempt, r.max_attempts,
        r.wire_bytes, CASE r.decided WHEN 5 THEN 5 ELSE 4 END, r.action, r.reason, r.new_error, r.new_code,
        (SELECT k.name FROM queuebox.ordering_key k WHERE k.key_id = r.key_id)
    FROM removed r
    WHERE r.decided IN (3, 5)
),
-- In a BLOCK_ON_DEAD queue, dead-lettering the head of an ordering key blocks the key's later
-- messages (O7), as in settle.sql.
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
    SELECT d.queue_id, d.position, d.settle_token, d.settled, d.available_time, d.action, d.decided, d.reason
    FROM timed d
    WHERE d.decided <> 1
),
cleared AS (
    DELETE FROM queuebox.marked k USING taken t
    WHERE k.xid = t.xid::xid8 AND k.seq = t.seq
      AND (EXISTS (SELECT 1 FROM locked l WHERE l.queue_id = t.queue_id AND l.position = t.position)
        OR (SELECT m.position FROM queuebox.message m WHERE m.queue_id = t.queue_id AND m.position = t.position) IS NULL)
    RETURNING 1
)
SELECT clock_timestamp(), (SELECT count(*) FROM cleared), d.queue_id, d.position, d.create_time, d.decided, d.reason,
    (SELECT r.ready_time FROM returned r WHERE r.queue_id = d.queue_id AND r.position = d.position)
FROM (SELECT 1) one LEFT JOIN timed d ON true
