-- The columns and conditions that several features share.

-- name: now
-- Returns the current database time in UTC.
SELECT {{now}} AS now

-- part: keyed
-- 1 if live message m is keyed (see core.Keyed).
CASE WHEN m.key_id IS NULL AND m.group_key IS NULL AND m.flow IS NULL THEN 0 ELSE 1 END

-- part: finished_keyed
-- Like keyed, for a finished message.
CASE WHEN m.ordering_key = {{no_name}} AND m.group_key IS NULL AND m.flow IS NULL THEN 0 ELSE 1 END

-- part: ties
-- The columns of live message m that sqlengine scans into its type ties.
m.key_id, m.group_key, m.flow, m.waits_for, m.replaced

-- part: is_blocked
-- 1 if live message m waits for its ordering key or its batch, or is due and has no slot.
CASE WHEN m.state <> {{state.pending}} OR m.waits_for = {{waits.nothing}} THEN 0
        WHEN m.waits_for = {{waits.time}} AND m.ready_time > {{now}} THEN 0 ELSE 1 END

-- part: stop_requested
-- 1 if the worker that holds message m is asked to stop. A newer version does not ask (DB1).
CASE WHEN m.cancel_requested = 1 AND m.replaced = 0 THEN 1 ELSE 0 END

-- part: message_columns checkpoint
-- The columns of live message m, in the order that sqlengine scans them. A statement that includes
-- this fragment must select the payload next. The optional argument replaces the checkpoint.
m.id, m.queue_id, m.key_id, m.token, m.state, m.outcome, m.neg_priority, m.attempt, m.max_attempts, m.payload_bytes,
    m.limit_base, m.idempotency_key, {{content_columns "m"}},
    {{stored_key}} AS ordering_key, m.group_key,
    m.create_time, m.ready_time, m.expire_time, m.lease_end, m.last_error, m.reason_code, m.worker_id, m.claim_time,
    m.progress, {{or $checkpoint "m.checkpoint_data"}} AS checkpoint_data

-- part: mark_columns
-- The columns of live message m in which a client transaction records its settlement (E12), then
-- its attempt history and the attempt limit of its next claim. sqlengine expects them after the
-- payload column.
m.mark_dead_reason, m.settle_time, m.mark_delay_us, m.mark_error, m.mark_reason_code, m.mark_result,
    {{visible_history}},
    {{if_null}}((SELECT {{next_limit "lq.max_attempts"}}
        FROM queuebox.queue AS lq {{seek "queue_pk" "dirty"}} WHERE lq.queue_id = m.queue_id), m.max_attempts) AS next_limit

-- part: finished_columns checkpoint
-- The leading columns of finished message m, in the order that sqlengine scans them. A statement
-- that includes this fragment must select the state, dead reason, result and payload next.
m.id, m.queue_id, m.priority, m.attempt, m.max_attempts, m.payload_bytes,
    m.limit_base, m.idempotency_key, {{content_columns "m"}}, m.ordering_key, m.group_key,
    m.create_time, m.ready_time, m.expire_time, m.finish_time, m.last_error, m.reason_code, m.worker_id, m.claim_time,
    m.attempt_history, m.progress, {{$checkpoint}} AS checkpoint_data

-- part: key_name
-- The ordering key of live message m, or an empty name.
{{if_null}}({{stored_key}}, {{no_name}})

-- part: stored_key
-- The ordering key of live message m, or NULL. A key's name never changes, and its row is not deleted
-- while it has live messages, so the read needs no lock. A message without a key skips the read.
CASE WHEN m.key_id IS NOT NULL THEN (SELECT k.name FROM queuebox.ordering_key AS k {{seek "ordering_key_pk" "dirty"}}
        WHERE k.key_id = m.key_id) END

-- part: visible_state
-- The state of live message m as clients see it. A settlement mark takes effect at once (E12).
CASE WHEN m.state <> {{state.settling}} THEN m.state
        WHEN m.outcome = {{outcome.completed}} THEN {{state.completed}}
        WHEN m.outcome = {{outcome.dead}} THEN {{state.dead}}
        WHEN m.outcome = {{outcome.cancelled}} THEN {{state.cancelled}} ELSE {{state.pending}} END

-- part: marked_ready_time
-- The end of the retry delay in the settlement mark of message m.
{{plus "m.settle_time" "m.mark_delay_us"}}

-- part: unleased time
-- True if message m is pending, or its lease has ended at the given time.
(m.state = {{state.pending}} OR (m.state = {{state.processing}} AND m.lease_end <= {{$time}}))

-- part: visible_history
-- The attempt history of live message m as readers see it. It includes an attempt that has failed
-- but is not recorded yet: an expired lease, or a retry or rejection by a client transaction (S16).
CASE WHEN m.state = {{state.processing}} AND m.lease_end <= {{now}} THEN {{append_expired}}
    WHEN m.state = {{state.settling}} AND m.mark_action IN ({{action.retry}}, {{action.dead_letter}}) THEN {{append_marked}}
    ELSE m.attempt_history END AS visible_history

-- part: append_expired max
-- The attempt history of message m with its expired lease recorded as a failed attempt (S16).
{{append_attempt (expiry_failure $max) "m.lease_end" "''"}}

-- part: expiry_failure max
-- Why the lease of message m ended: it timed out if it reached the maximum attempt duration. The
-- optional argument supplies that duration, so that the statement does not read the queue table.
CASE WHEN {{elapsed "m.claim_time" "m.lease_end"}} >= {{if $max}}{{$max}}{{else -}}
        (SELECT aq.max_attempt_us FROM queuebox.queue AS aq {{seek "queue_pk" "dirty"}}
            WHERE aq.queue_id = m.queue_id){{end}}
        THEN {{failure.timed_out}} ELSE {{failure.lease_expired}} END

-- part: append_marked
-- The attempt history of message m with its settlement mark (E12) recorded as a failed attempt
-- (S16).
{{append_attempt "m.mark_action" "m.settle_time" "m.mark_error"}}

-- part: retained_completed
-- True if completed message m is within the retention period of queue q.
m.finish_time > {{minus now "q.completed_retention_us"}}

-- part: retained_dead
-- True if dead or cancelled message m is within the retention period of queue q. Cancelled messages
-- use completed_retention_us. If dead_retention_us is 0, dead messages are kept forever.
((m.state = {{state.cancelled}} AND {{retained_completed}})
        OR (m.state <> {{state.cancelled}} AND (q.dead_retention_us = 0
            OR m.finish_time > {{minus now "q.dead_retention_us"}})))

-- part: retained_history
-- True if settlement s is within the retention period of queue q, which is at least 10 minutes.
{{elapsed "s.settle_time" now}} <
    CASE WHEN q.completed_retention_us > 600000000 THEN q.completed_retention_us ELSE 600000000 END

-- name: message_lock
-- Locks a live message, waiting up to the session's lock timeout.
-- Index: primary key.
{{lock_message "lock"}}

-- name: message_try_lock
-- Locks a live message. Returns no row if it is missing or already locked.
-- Index: primary key.
{{lock_message "try_lock"}}

-- part: lock_message access
SELECT {{keyed}} AS keyed
FROM queuebox.message AS m {{hint $access}}
WHERE m.id = :id AND m.queue_id = :queue_id
{{for_update $access}}

-- name: message_exists
-- Returns a row if the message is live. Takes no locks.
-- Index: primary key.
SELECT {{keyed}} AS keyed FROM queuebox.message AS m {{hint "dirty"}} WHERE m.id = :id AND m.queue_id = :queue_id

-- name: message_delete
-- Deletes live messages that this transaction has locked and copied to the completed or dead table.
DELETE m
FROM {{list "id bigint"}}
{{join}} queuebox.message AS m {{seek "message_pk" "write"}} ON m.id = j.id
