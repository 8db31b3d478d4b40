-- Replaces the pending messages of an ordering key (DB1, DB2). core.Replace makes the decisions.

-- name: replace_lock
-- Locks and returns up to :limit of the oldest pending messages that precede each new message with
-- replace_pending, skipping locked rows. :queue_ids lists the queue ids of the new messages, and
-- :indexes their 1-based indexes into :positions. If :positions is NULL, the positions come from
-- enqueue_new_keys. The caller has locked the ordering keys.
-- Indexes: message_pkey, ordering_key_pkey, message_head, message_parked.
SELECT n.queue_id, n.position, n.create_time, n.ready_time, n.flow, clock_timestamp() AS now,
    o.position AS old_position, o.create_time AS old_create_time, o.ready_time AS old_ready_time, o.flow AS old_flow,
    o.ready AS old_is_ready
FROM (SELECT unnest(:queue_ids::bigint[]) AS queue_id, unnest(:indexes::integer[]) AS ord) u
CROSS JOIN LATERAL (
    SELECT m.queue_id, m.position, m.key_id, m.create_time, m.ready_time, m.flow FROM queuebox.message m
    WHERE m.queue_id = u.queue_id AND m.position = (coalesce(:positions::bigint[], {{new_positions}}))[u.ord]
    LIMIT 1
) n
CROSS JOIN LATERAL (SELECT k.key_id, k.first_position FROM queuebox.ordering_key k WHERE k.key_id = n.key_id LIMIT 1) k
CROSS JOIN LATERAL (
    SELECT m.*
    FROM (
        SELECT m.position FROM queuebox.message m WHERE {{of_key "k"}} AND m.stage < {{stage.parked}}
        UNION ALL
        (SELECT m.position FROM queuebox.message m WHERE {{of_key "k"}} AND {{in_line}}
            ORDER BY m.position LIMIT :limit::bigint)
        ORDER BY 1
    ) c
    CROSS JOIN LATERAL (
        SELECT m.position, m.create_time, m.ready_time, m.flow, m.stage = {{stage.ready}} AS ready
        FROM queuebox.message m
        WHERE m.queue_id = n.queue_id AND m.position = c.position AND m.state = {{state.pending}}
        FOR UPDATE SKIP LOCKED
    ) m
    WHERE c.position < n.position
    LIMIT :limit::bigint
) o

-- part: listed_messages
-- The messages (:queue_ids, :positions), with their ctids and their 1-based indexes.
SELECT m.tid, m.stage, u.ord
    FROM unnest(:queue_ids::bigint[], :positions::bigint[]) WITH ORDINALITY AS u (queue_id, position, ord)
    CROSS JOIN LATERAL (
        SELECT m.ctid AS tid, m.stage FROM queuebox.message m WHERE m.queue_id = u.queue_id AND m.position = u.position LIMIT 1
    ) m

-- name: replace_update
-- Sets the flow and ready time of messages that this transaction has locked or inserted.
-- Index: message_pkey.
WITH listed AS MATERIALIZED ({{listed_messages}})
UPDATE queuebox.message m
SET flow = (:flows::text[])[l.ord], ready_time = (:ready_times::timestamptz[])[l.ord]
FROM listed l
WHERE m.ctid = l.tid

-- name: replace_cancel
-- Cancels pending messages that replace_lock has locked, as "cancel" does.
-- Indexes: message_pkey, ordering_key_pkey.
WITH listed AS MATERIALIZED ({{listed_messages}}),
removed AS (
    DELETE FROM queuebox.message m WHERE m.ctid = ANY (ARRAY(SELECT l.tid FROM listed l))
    RETURNING m.*
)
INSERT INTO queuebox.dead ({{copied_columns}}, attempt_history,
    position, finish_time, ready_time, expire_time, token, priority, attempt, max_attempts, wire_bytes,
    state, action, dead_reason, last_error, reason_code, ordering_key)
SELECT {{copied_columns "r"}}, r.attempt_history,
    r.position, clock_timestamp(), r.ready_time, r.expire_time, r.token, r.priority, r.attempt, r.max_attempts,
    r.wire_bytes, {{state.cancelled}}, {{action.none}}, {{reason.none}}, r.last_error, r.reason_code, {{key_name "r"}}
FROM removed r

-- name: replace_place
-- Gives new messages the :ready_times of the heads that they replaced, if "promote" has made them
-- ready. A locked or blocking message can have kept one parked.
-- Index: message_pkey.
WITH listed AS MATERIALIZED ({{listed_messages}})
UPDATE queuebox.message m
SET ready_time = (:ready_times::timestamptz[])[l.ord]
FROM listed l
WHERE m.ctid = l.tid AND l.stage = {{stage.ready}}
