-- Import. The transaction has just inserted the messages at :positions in queue :queue_id, so no
-- other can see or lock them.

-- part: imported_row
-- The row m of the message at u.position. LIMIT forces one index lookup per message.
CROSS JOIN LATERAL (
        SELECT m.ctid AS tid FROM queuebox.message m
        WHERE m.queue_id = :queue_id::bigint AND m.position = u.position LIMIT 1
    ) m

-- name: import_past
-- Writes what happened to each message in its previous queue. limit_base is 0, or NULL for a message
-- with its own limit.
-- Index: message_pkey.
WITH item AS MATERIALIZED (
    SELECT m.tid, u.*
    FROM unnest(:positions::bigint[], :attempts::integer[], :max_attempts::integer[], :limit_bases::integer[],
        :worker_ids::text[], :claim_times::timestamptz[], :last_errors::text[], :reason_codes::text[],
        :histories::text[], :progress::text[], :checkpoints::bytea[])
        AS u (position, attempt, max_attempts, limit_base, worker_id, claim_time, last_error, reason_code,
            history, progress, checkpoint_data)
    {{imported_row}}
)
UPDATE queuebox.message m
SET attempt = i.attempt, max_attempts = i.max_attempts, limit_base = m.limit_base + i.limit_base,
    worker_id = nullif(i.worker_id, ''), claim_time = i.claim_time,
    last_error = nullif(i.last_error, ''), reason_code = nullif(i.reason_code, ''),
    attempt_history = nullif(i.history, '')::jsonb, progress = nullif(i.progress, ''),
    checkpoint_data = nullif(i.checkpoint_data, '')
FROM item i
WHERE m.ctid = i.tid

-- name: import_finish
-- Moves messages to the completed or dead table, as :states says. A completed message gets a token
-- that no worker has. Where :blocks is true, the message blocks its ordering key if the queue uses
-- BLOCK_ON_DEAD and the key is not blocked yet (O7). The caller has locked the keys.
-- Indexes: message_pkey, ordering_key_pkey, queue_pkey, dead_pkey.
WITH item AS MATERIALIZED (
    SELECT m.tid, u.*
    FROM unnest(:positions::bigint[], :states::smallint[], :dead_reasons::smallint[], :results::bytea[], :blocks::boolean[])
        AS u (position, state, dead_reason, result, blocks)
    {{imported_row}}
),
removed AS (
    DELETE FROM queuebox.message m
    USING item i
    WHERE m.ctid = i.tid
    RETURNING i.state AS new_state, i.dead_reason, i.result, i.blocks, m.*
),
completed AS (
    INSERT INTO queuebox.completed ({{fixed_columns}}, progress, attempt_history,
        position, finish_time, ready_time, expire_time, token, priority, attempt, max_attempts, last_error,
        reason_code, ordering_key, group_key, result)
    SELECT {{fixed_columns "r"}}, r.progress, r.attempt_history,
        r.position, r.create_time, r.ready_time, r.expire_time, gen_random_uuid(), r.priority, r.attempt, r.max_attempts,
        r.last_error, r.reason_code, {{key_name "r"}}, r.group_key,
        nullif(r.result, '')
    FROM removed r
    WHERE r.new_state = {{state.completed}}
),
dead AS (
    INSERT INTO queuebox.dead ({{copied_columns}}, attempt_history,
        position, finish_time, ready_time, expire_time, priority, attempt, max_attempts, wire_bytes,
        state, action, dead_reason, last_error, reason_code, ordering_key, group_key)
    SELECT {{copied_columns "r"}}, r.attempt_history,
        r.position, r.create_time, r.ready_time, r.expire_time, r.priority, r.attempt, r.max_attempts, r.wire_bytes,
        r.new_state, {{action.none}}, r.dead_reason, r.last_error, r.reason_code, {{key_name "r"}}, r.group_key
    FROM removed r
    WHERE r.new_state <> {{state.completed}}
),
blocking AS MATERIALIZED (
    SELECT k.tid, r.position
    FROM removed r CROSS JOIN LATERAL (
        SELECT k.ctid AS tid, {{key_is_blocked "k"}} AS blocked
        FROM queuebox.ordering_key k WHERE k.key_id = r.key_id LIMIT 1
    ) k
    WHERE r.blocks AND NOT k.blocked
      AND (SELECT q.ordering_mode = {{ordering.block_on_dead}} FROM queuebox.queue q WHERE q.queue_id = r.queue_id)
)
UPDATE queuebox.ordering_key k
SET blocked_by = b.position, wake_time = clock_timestamp()
FROM blocking b
WHERE k.ctid = b.tid
