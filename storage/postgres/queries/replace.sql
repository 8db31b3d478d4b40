-- Supersedes the older versions of an ordering key (DB1 to DB5). core.Replace makes the decisions.

-- part: is_debounced row
-- True if the message or incoming row has replace_pending. Two indexes repeat this condition.
strpos({{$row}}.flow, '"replace_pending":') > 0

-- part: is_superseded row
strpos({{$row}}.flow, '"replaced_by":') > 0

-- part: is_replaceable
-- True if a newer version supersedes live message m.
CASE m.state WHEN {{state.pending}} THEN true
            WHEN {{state.processing}} THEN {{is_debounced "m"}} AND NOT {{is_superseded "m"}}
            ELSE m.outcome = {{outcome.retried}} OR (m.outcome = {{outcome.dead}} AND {{is_debounced "m"}}) END

-- part: dead_at queue position
-- The clauses that select one dead message d.
FROM queuebox.dead d WHERE d.queue_id = {{$queue}} AND d.position = {{$position}}

-- name: replace_lock
-- Locks and returns what the newest versions of the locked ordering keys (:queue_ids, :names)
-- supersede: up to :limit live and :limit dead messages each, and the incoming rows before :seqs.
-- Such a row was refused, although it may have been retried since, or it committed during the call.
-- :indexes holds the versions' 1-based indexes into :positions. If :positions is NULL, the
-- positions come from enqueue_new_keys. "kind" is a supersededKind. The position is NULL for a
-- message that must be left for later, because it is locked or its settlement mark has yet to be
-- applied.
-- Indexes: ordering_key_name_key, message_pkey, message_head, message_parked, dead_replaceable,
-- dead_pkey, queue_pkey, incoming_replaceable.
WITH versions AS MATERIALIZED (
    SELECT u.ord, u.queue_id, u.name COLLATE "C" AS name, u.seq, k.key_id, k.first_position,
        (coalesce(:positions::bigint[], {{new_positions}}))[u.index] AS position
    FROM unnest(:queue_ids::bigint[], :names::text[], :indexes::integer[], :seqs::bigint[])
        WITH ORDINALITY AS u (queue_id, name, index, seq, ord)
    CROSS JOIN LATERAL (
        SELECT k.key_id, k.first_position FROM queuebox.ordering_key k
        WHERE k.queue_id = u.queue_id AND k.name = u.name COLLATE "C" LIMIT 1
    ) k
)
SELECT v.ord, v.position AS new_position, n.create_time AS new_create_time, n.ready_time AS new_ready_time,
    (SELECT clock_timestamp()) AS now, o.*
FROM versions v
LEFT JOIN LATERAL (
    SELECT m.create_time, m.ready_time FROM queuebox.message m WHERE m.queue_id = v.queue_id AND m.position = v.position LIMIT 1
) n ON true
CROSS JOIN LATERAL (
    SELECT CASE WHEN m.state = {{state.pending}} THEN 1 ELSE 2 END AS kind, m.position, NULL::text AS xid, m.flow,
        m.create_time, m.ready_time, m.stage, m.group_key, m.claim_time IS NOT NULL AS delivered
    FROM (
        SELECT m.position FROM queuebox.message m
        WHERE {{of_key "v"}} AND {{is_head "m"}} AND m.position < v.position AND {{is_replaceable}}
        UNION ALL
        (SELECT m.position FROM queuebox.message m
            WHERE {{of_key "v"}} AND {{in_line}} AND m.position < v.position AND {{is_replaceable}}
            ORDER BY m.position LIMIT :limit::bigint)
        LIMIT :limit::bigint
    ) c
    LEFT JOIN LATERAL (
        SELECT m.position, m.state, m.flow, m.create_time, m.ready_time, m.stage, m.group_key, m.claim_time
        FROM queuebox.message m
        WHERE m.queue_id = v.queue_id AND m.position = c.position AND m.state <> {{state.settling}} AND {{is_replaceable}}
        FOR UPDATE SKIP LOCKED
    ) m ON true
    UNION ALL
    SELECT 3, d.position, NULL, d.flow, NULL, NULL, NULL, NULL, NULL
    FROM (
        SELECT d.position FROM queuebox.dead d
        WHERE d.queue_id = v.queue_id AND d.ordering_key BETWEEN v.name AND v.name AND d.position < v.position
          AND d.state = {{state.dead}} AND {{is_debounced "d"}}
        ORDER BY d.ordering_key, d.position LIMIT :limit::bigint
    ) c
    LEFT JOIN LATERAL (
        SELECT d.position, d.flow {{dead_at "v.queue_id" "c.position"}}
        FOR UPDATE SKIP LOCKED
    ) d ON true
    UNION ALL
    SELECT 4, i.seq, i.xid::text, i.flow, NULL, NULL, NULL, NULL, NULL
    FROM (
        SELECT i.seq, i.xid, i.flow
        FROM queuebox.incoming i
        WHERE i.queue = (SELECT q.name FROM queuebox.queue q WHERE q.queue_id = v.queue_id) AND i.ordering_key = v.name
          AND i.seq < v.seq AND {{is_debounced "i"}} AND NOT {{is_superseded "i"}}
        FOR UPDATE OF i
    ) i
) o
WHERE v.position IS NOT NULL

-- part: listed_messages
-- The messages (:queue_ids, :positions), with their ctids and their 1-based indexes.
SELECT m.tid, m.stage, u.ord
    FROM unnest(:queue_ids::bigint[], :positions::bigint[]) WITH ORDINALITY AS u (queue_id, position, ord)
    CROSS JOIN LATERAL (
        SELECT m.ctid AS tid, m.stage FROM queuebox.message m WHERE m.queue_id = u.queue_id AND m.position = u.position LIMIT 1
    ) m

-- name: set_flows
-- Sets the :flows of messages that this transaction has locked or inserted, and their :ready_times
-- unless that array is empty.
-- Index: message_pkey.
WITH listed AS MATERIALIZED ({{listed_messages}})
UPDATE queuebox.message m
SET flow = (:flows::text[])[l.ord], ready_time = coalesce((:ready_times::timestamptz[])[l.ord], m.ready_time)
FROM listed l
WHERE m.ctid = l.tid

-- name: replace_cancel
-- Cancels pending messages that this transaction has locked or inserted, as "cancel" does.
-- Indexes: message_pkey, ordering_key_pkey.
WITH listed AS MATERIALIZED ({{listed_messages}}),
removed AS (
    DELETE FROM queuebox.message m WHERE m.ctid = ANY (ARRAY(SELECT l.tid FROM listed l))
    RETURNING m.*
),
dead AS (
    INSERT INTO queuebox.dead ({{copied_columns}}, attempt_history,
        position, finish_time, ready_time, expire_time, token, priority, attempt, max_attempts, wire_bytes,
        state, action, dead_reason, last_error, reason_code, ordering_key, group_key)
    SELECT {{copied_columns "r"}}, r.attempt_history,
        r.position, clock_timestamp(), r.ready_time, r.expire_time, r.token, r.priority, r.attempt, r.max_attempts,
        r.wire_bytes, {{state.cancelled}}, {{action.none}}, {{reason.none}}, r.last_error, r.reason_code, {{key_name "r"}}, r.group_key
    FROM removed r
)
SELECT {{report (ended "removed" state.cancelled)}}

-- name: replace_running
-- Gives locked messages that are leased their :flows, and makes any outcome but a completion cancel
-- them. A worker that has been asked to stop is still asked to.
-- Index: message_pkey.
WITH listed AS MATERIALIZED ({{listed_messages}})
UPDATE queuebox.message m
SET flow = (:flows::text[])[l.ord], replaced = NOT m.cancel_requested, cancel_requested = true
FROM listed l
WHERE m.ctid = l.tid

-- name: replace_dead
-- Cancels locked dead letters and gives them :flows.
-- Index: dead_pkey.
WITH listed AS MATERIALIZED (
    SELECT u.flow, (SELECT d.ctid {{dead_at "u.queue_id" "u.position"}}) AS tid
    FROM unnest(:queue_ids::bigint[], :positions::bigint[], :flows::text[]) AS u (queue_id, position, flow)
)
UPDATE queuebox.dead d
SET flow = l.flow, state = {{state.cancelled}}, dead_reason = {{reason.none}}, finish_time = clock_timestamp()
FROM listed l
WHERE d.ctid = l.tid

-- name: replace_refused
-- Gives locked incoming rows their :flows and makes them wait again, as incoming_retry does.
-- Index: incoming_pkey.
UPDATE queuebox.incoming i SET flow = u.flow, refusal = NULL, xid = pg_current_xact_id()
FROM unnest(:xids::text[], :seqs::bigint[], :flows::text[]) AS u (xid, seq, flow)
WHERE {{join_xid "i" "u"}}

-- name: replace_postpone
-- Stores the :replacements that the locked keys (:queue_ids, :names) have yet to finish, and wakes
-- them.
-- Index: ordering_key_name_key.
WITH listed AS MATERIALIZED (
    SELECT u.replacement,
        (SELECT k.ctid FROM queuebox.ordering_key k WHERE k.queue_id = u.queue_id AND k.name = u.name COLLATE "C") AS tid
    FROM unnest(:queue_ids::bigint[], :names::text[], :replacements::text[]) AS u (queue_id, name, replacement)
)
UPDATE queuebox.ordering_key k
SET replacement = l.replacement, wake_time = clock_timestamp()
FROM listed l
WHERE k.ctid = l.tid

-- name: replace_resume
-- Removes and returns what replace_postpone has stored for the locked keys.
-- Index: ordering_key_pkey.
WITH listed AS MATERIALIZED (
    SELECT k.* FROM unnest({{locked_key_ids}}) AS u (key_id)
    CROSS JOIN LATERAL (SELECT k.ctid AS tid, k.replacement FROM queuebox.ordering_key k WHERE k.key_id = u.key_id LIMIT 1) k
    WHERE k.replacement IS NOT NULL
)
UPDATE queuebox.ordering_key k
SET replacement = NULL
FROM listed l
WHERE k.ctid = l.tid
RETURNING l.replacement

-- name: replace_place
-- Gives new messages the :ready_times of the heads that they replaced, unless a locked or blocking
-- message has kept them parked. Where :take_slots is true, a member also takes over the head's slot
-- in its group. Returns the 1-based indexes of the messages that it has changed.
-- Index: message_pkey.
WITH listed AS MATERIALIZED ({{listed_messages}})
UPDATE queuebox.message m
SET ready_time = (:ready_times::timestamptz[])[l.ord],
    stage = CASE WHEN (:take_slots::boolean[])[l.ord] THEN {{stage.ready}} ELSE m.stage END
FROM listed l
WHERE m.ctid = l.tid AND l.stage IN ({{stage.ready}}, {{stage.waiting}})
RETURNING l.ord
