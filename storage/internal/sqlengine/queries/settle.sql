-- Complete, Retry, DeadLetter and Release.

-- name: settle_lock
-- Locks the messages of the listed claims and returns the columns needed to choose each
-- settlement's outcome. Skips locked rows. The later statement that applies the settlement checks
-- the lease again (S13).
SELECT j.i, {{now}} AS now, m.lease_end, m.ready_time,
    m.cancel_requested, CASE WHEN m.expire_time <= {{now}} THEN 1 ELSE 0 END AS expired,
    m.attempt, m.max_attempts, {{ties}}
FROM {{list "i int, queue_id bigint, id bigint, token token"}}
{{join}} queuebox.message AS m {{seek "message_pk" "try_lock"}}
    ON m.id = j.id AND m.queue_id = j.queue_id
-- Fence: id (in the join), state and token. The lease is checked once the row is locked.
WHERE m.state = {{state.processing}} AND m.token = {{as_token "j.token"}}
{{for_update "try_lock" "m"}}

-- name: settle_policy
-- Returns the retry policies of the listed queues.
SELECT q.queue_id, q.retry_min_us, q.retry_max_us, q.retry_multiplier, q.retry_jitter
FROM {{list "queue_id bigint"}}
{{join}} queuebox.queue AS q {{seek "queue_pk" "dirty"}} ON q.queue_id = j.queue_id

-- name: settle_error
-- Stores the errors of completions and releases, before the statements that apply them. Few have an
-- error, so the others do not pay for the columns. The caller has locked the rows.
UPDATE m
SET m.last_error = {{as_text "j.error"}}, m.reason_code = {{as_text "j.reason_code"}}
FROM {{list "id bigint, queue_id bigint, token token, error long_text, reason_code text"}}
{{join}} queuebox.message AS m {{seek "message_pk" "write"}}
    ON m.id = j.id AND m.queue_id = j.queue_id
-- Fence: id (in the join), state, token and lease, on the row that settle_lock has locked.
WHERE m.state = {{state.processing}} AND m.token = {{as_token "j.token"}} AND m.lease_end > {{now}}

-- name: complete_copy
-- Copies each listed message to the completed table if its claim is still held. The caller has
-- locked the rows in an earlier statement and retries the transaction if any claim has been lost.
-- message_delete deletes the original rows in the same transaction.
INSERT INTO queuebox.completed ({{fixed_columns}}, progress, attempt_history,
    id, finish_time, ready_time, expire_time, token, priority, attempt, max_attempts, last_error, reason_code,
    ordering_key, group_key, result)
SELECT {{fixed_columns "m"}}, m.progress, m.attempt_history,
    m.id, :now, m.ready_time, m.expire_time, m.token, -m.neg_priority, m.attempt, m.max_attempts, m.last_error,
    m.reason_code, {{key_name}}, m.group_key,
    {{from_hex "j.result"}}
FROM {{list "id bigint, queue_id bigint, token token, result hex"}}
{{join}} queuebox.message AS m {{seek "message_pk" "held"}}
    ON m.id = j.id AND m.queue_id = j.queue_id
-- Fence: id (in the join), state, token and lease, on the row that settle_lock has locked.
WHERE m.state = {{state.processing}} AND m.token = {{as_token "j.token"}} AND m.lease_end > {{now}}

-- name: complete_follow_ups
-- Stores, in a completed message's row, references to the follow-up messages that this transaction
-- enqueued with the completion (S10).
-- Index: primary key.
UPDATE queuebox.completed {{hint "write"}}
SET follow_ups = :follow_ups
WHERE id = :id AND queue_id = :queue_id

-- name: settle_dead
-- Copies each listed message to the dead table if its claim is still held, and records the worker's
-- action, error and reason code. A release keeps the previous error and reason code. The caller has
-- locked the rows in an earlier statement and retries the transaction if any claim has been lost.
-- message_delete deletes the original rows in the same transaction.
INSERT INTO queuebox.dead ({{copied_columns}}, attempt_history,
    id, state, finish_time, ready_time, expire_time, token, action, dead_reason, priority, attempt,
    max_attempts, wire_bytes, last_error, reason_code, ordering_key, group_key)
SELECT {{copied_columns "m"}},
    CASE WHEN j.action = {{action.release}} THEN m.attempt_history
        ELSE {{append_attempt "j.action" ":now" "j.error"}} END,
    m.id, j.state, :now, m.ready_time, m.expire_time, m.token, j.action, j.reason, -m.neg_priority, m.attempt,
    m.max_attempts, m.wire_bytes,
    CASE WHEN j.action = {{action.release}} THEN m.last_error ELSE {{as_text "j.error"}} END,
    CASE WHEN j.action = {{action.release}} THEN m.reason_code ELSE {{as_text "j.reason_code"}} END,
    {{key_name}}, m.group_key
FROM {{list "id bigint, queue_id bigint, token token, state int, reason int, action int, error long_text, reason_code text"}}
{{join}} queuebox.message AS m {{seek "message_pk" "held"}}
    ON m.id = j.id AND m.queue_id = j.queue_id
-- Fence: id (in the join), state, token and lease, on the row that settle_lock has locked.
WHERE m.state = {{state.processing}} AND m.token = {{as_token "j.token"}} AND m.lease_end > {{now}}

-- name: settle_requeue
-- Makes each listed message pending again if its claim is still held. A retry records the error and
-- reason code. A release decrements the attempt count, and replaces the code "unhandled" (S19). The
-- caller has locked the rows in an earlier statement and retries the transaction if any claim has
-- been lost. Without REPLACE, SQL Server would ignore trailing spaces.
UPDATE m
SET m.attempt_history = CASE WHEN j.action = {{action.retry}}
        THEN {{append_attempt failure.retried ":now" "j.error"}} ELSE m.attempt_history END,
    m.state = {{state.pending}}, m.ready_time = j.available,
    m.stage = CASE WHEN j.available > :now THEN {{stage.delayed}} ELSE {{stage.ready}} END,
    m.attempt = m.attempt - CASE WHEN j.action = {{action.release}} THEN 1 ELSE 0 END,
    m.last_error = CASE WHEN j.action = {{action.retry}} THEN {{as_text "j.error"}} ELSE m.last_error END,
    m.reason_code = CASE WHEN j.action = {{action.retry}} OR REPLACE(m.reason_code, ' ', '_') = 'unhandled'
        THEN {{as_text "j.reason_code"}} ELSE m.reason_code END,
    m.token = NULL, m.lease_end = NULL, m.lease_us = NULL
FROM {{list "id bigint, queue_id bigint, token token, available time, action int, error long_text, reason_code text"}}
{{join}} queuebox.message AS m {{seek "message_pk" "write"}}
    ON m.id = j.id AND m.queue_id = j.queue_id
-- Fence: id (in the join), state, token and lease, on the row that settle_lock has locked.
WHERE m.state = {{state.processing}} AND m.token = {{as_token "j.token"}} AND m.lease_end > {{now}}

-- name: settle_history
-- Records settlements in the settlement table, so that a repeated request returns the same outcome
-- (S5).
INSERT INTO queuebox.settlement (id, token, queue_id, settle_time, available_time, action, outcome, dead_reason)
SELECT j.id, {{as_token "j.token"}}, j.queue_id, :now, j.available, j.action, j.outcome, j.reason
FROM {{list "id bigint, token token, queue_id bigint, available time, action int, outcome int, reason int"}}
