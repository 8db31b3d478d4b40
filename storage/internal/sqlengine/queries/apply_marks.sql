-- Settlements that client transactions have recorded (E12).

-- name: mark_first
-- Returns the lowest sequence number at or after :from in the marked table. Later scans for
-- settlement marks can start at that number. Fails at once if that row is locked or uncommitted.
SELECT {{top 1}} k.seq FROM queuebox.marked AS k {{scan "marked_pk" "lock_nowait"}}
WHERE k.seq >= :from
ORDER BY k.seq {{limit 1}}
{{for_update "lock_nowait"}}

-- name: mark_scan
-- Lists up to :limit messages that committed client transactions have settled, with their ordering
-- keys. The scan starts at sequence number :from (E12). Never waits for locks.
SELECT {{top ":limit"}} k.seq, k.queue_id, k.id, k.key_id
FROM queuebox.marked AS k {{scan "marked_pk" "skip"}}
WHERE k.seq >= :from
ORDER BY k.seq {{limit ":limit"}}

-- name: mark_scan_queues
-- Like mark_scan, for the first :limit marks of the queues after :queue_id, by queue and then in
-- sequence order.
SELECT {{top ":limit"}} k.seq, k.queue_id, k.id, k.key_id
FROM queuebox.marked AS k {{seek "marked_queue" "skip"}}
WHERE k.queue_id > :queue_id
ORDER BY k.queue_id, k.seq {{limit ":limit"}}

-- name: mark_lock
-- Locks the listed rows of the marked table, skipping those that another replica is processing.
SELECT k.seq
FROM {{list "seq bigint"}}
{{join}} queuebox.marked AS k {{seek "marked_pk" "try_lock"}} ON k.seq = j.seq
{{for_update "try_lock" "k"}}

-- name: finish_lock
-- Locks the listed messages and returns the outcomes that client transactions recorded on them
-- (their settlement marks). Skips locked rows.
SELECT m.id, m.create_time, m.state, m.outcome,
    m.settle_time, m.mark_delay_us,
    COALESCE(m.mark_dead_reason, {{reason.none}}) AS dead_reason, {{ties}}
FROM {{list "id bigint, queue_id bigint"}}
{{join}} queuebox.message AS m {{seek "message_pk" "try_lock"}} ON m.id = j.id
WHERE m.queue_id = j.queue_id
{{for_update "try_lock" "m"}}

-- name: finish_exists
-- Returns the listed messages that are still live, including locked ones. If the caller failed to
-- lock a message that still exists, it must try again later to apply the outcome that a client
-- transaction recorded.
SELECT m.id
FROM {{list "id bigint"}}
{{join}} queuebox.message AS m {{seek "message_pk" "dirty"}} ON m.id = j.id

-- name: finish_history
-- Copies the outcomes that client transactions recorded on the listed messages to the settlement
-- table (S5). Completions are omitted because the completed table records them. The caller has
-- locked the rows.
INSERT INTO queuebox.settlement (id, token, queue_id, settle_time, available_time, action, outcome, dead_reason)
SELECT m.id, m.token, m.queue_id, m.settle_time,
    {{marked_ready_time}},
    m.mark_action, m.outcome, COALESCE(m.mark_dead_reason, {{reason.none}})
FROM {{list "id bigint"}}
{{join}} queuebox.message AS m {{seek "message_pk" "held"}} ON m.id = j.id
WHERE m.state = {{state.settling}} AND m.outcome <> {{outcome.completed}}

-- name: finish_complete
-- Copies messages to the completed table if a client transaction settled them with the outcome
-- COMPLETED. The caller has locked the rows. message_delete deletes the original rows in the same
-- transaction.
INSERT INTO queuebox.completed ({{fixed_columns}}, progress, attempt_history,
    id, finish_time, ready_time, expire_time, token, priority, attempt, max_attempts, last_error, reason_code,
    ordering_key, group_key, result)
SELECT {{fixed_columns "m"}}, m.progress, m.attempt_history,
    m.id, m.settle_time, m.ready_time, m.expire_time, m.token, -m.neg_priority, m.attempt, m.max_attempts,
    m.last_error, m.reason_code,
    {{key_name}}, m.group_key,
    m.mark_result
FROM {{list "id bigint"}}
{{join}} queuebox.message AS m {{seek "message_pk" "held"}} ON m.id = j.id
WHERE m.state = {{state.settling}} AND m.outcome = {{outcome.completed}}

-- name: finish_dead
-- Copies messages that a client transaction has settled to the dead table, in the listed states. The
-- caller has locked the rows. message_delete deletes the original rows in the same transaction.
INSERT INTO queuebox.dead ({{copied_columns}}, attempt_history,
    id, state, finish_time, ready_time, expire_time, token, action, dead_reason, priority, attempt,
    max_attempts, wire_bytes, last_error, reason_code, ordering_key, group_key)
SELECT {{copied_columns "m"}}, {{append_marked}},
    m.id, j.state, m.settle_time, m.ready_time, m.expire_time, m.token,
    m.mark_action, j.reason, -m.neg_priority, m.attempt, m.max_attempts, m.wire_bytes,
    m.mark_error, COALESCE(m.mark_reason_code, ''),
    {{key_name}}, m.group_key
FROM {{list "id bigint, state int, reason int"}}
{{join}} queuebox.message AS m {{seek "message_pk" "held"}} ON m.id = j.id
WHERE m.state = {{state.settling}} AND m.outcome <> {{outcome.completed}}

-- name: finish_retry
-- Makes messages pending again if a client transaction settled them with the outcome RETRIED. The
-- new ready time is settle_time plus the retry delay, but no earlier than :now. Without that bound,
-- claims could miss the message, because they resume scanning where they last stopped. A message
-- without a delay is ready now, even if the clock has been set back (D20). The caller has locked
-- the rows.
UPDATE m
SET m.attempt_history = {{append_marked}},
    m.stage = CASE WHEN m.mark_delay_us > 0 AND {{marked_ready_time}} > :now THEN {{stage.delayed}}
        ELSE {{stage.ready}} END,
    m.ready_time = CASE WHEN m.mark_delay_us > 0 AND {{marked_ready_time}} > :now THEN {{marked_ready_time}} ELSE :now END,
    m.last_error = m.mark_error, m.reason_code = COALESCE(m.mark_reason_code, ''),
    m.state = {{state.pending}}, m.token = NULL, m.lease_end = NULL, m.lease_us = NULL,
    m.outcome = NULL, m.mark_action = NULL, m.mark_dead_reason = NULL, m.settle_time = NULL, m.mark_delay_us = NULL,
    m.mark_error = NULL, m.mark_reason_code = NULL, m.mark_result = NULL
FROM {{list "id bigint"}}
{{join}} queuebox.message AS m {{seek "message_pk" "write"}} ON m.id = j.id
WHERE m.state = {{state.settling}} AND m.outcome = {{outcome.retried}}

-- name: mark_delete
-- Deletes rows of the marked table once this transaction has locked them and applied the client
-- transaction settlements that they refer to.
DELETE k FROM {{list "seq bigint"}}
{{join}} queuebox.marked AS k {{seek "marked_pk" "write"}} ON k.seq = j.seq
