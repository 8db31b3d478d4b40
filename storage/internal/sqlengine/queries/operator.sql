-- Cancel, Revoke, Redrive, Reschedule and Purge.

-- name: cancel_request
-- Requests cancellation of a processing message (S14). The caller has locked the row.
-- Index: primary key.
UPDATE queuebox.message {{hint "write"}}
SET cancel_requested = 1, replaced = 0
WHERE id = :id AND queue_id = :queue_id AND state = {{state.processing}}

-- name: cancel_requests
-- Requests cancellation of the listed processing messages. The caller has locked the rows.
UPDATE m
SET m.cancel_requested = 1, m.replaced = 0
FROM {{list "id bigint"}}
{{join}} queuebox.message AS m {{seek "message_pk" "write"}} ON m.id = j.id

-- name: revoke_read
-- Returns the message columns that Revoke needs to choose the message's next state, or no row if
-- the message has no active lease. The caller has locked the row in an earlier statement. A parked
-- message has no lease, even if the clock is set back to before its lease end (D20).
-- Index: primary key.
SELECT {{now}} AS now, m.token, m.worker_id,
    m.cancel_requested, CASE WHEN m.expire_time <= {{now}} THEN 1 ELSE 0 END AS expired,
    m.attempt, m.max_attempts, m.claim_time, {{ties}}
FROM queuebox.message AS m {{hint "lock"}}
-- Fence: id, state and lease. An operator has no token, so this statement reads it from the row.
WHERE m.id = :id AND m.queue_id = :queue_id AND m.state = {{state.processing}} AND m.stage < {{stage.parked}}
    AND m.lease_end > {{now}}
{{for_update "lock"}}

-- name: revoke_requeue
-- Makes a message claimable again at once after an operator revokes its claim. If :refund is set,
-- the delivery does not count as an attempt.
-- Index: primary key.
UPDATE m
SET m.attempt_history = {{append_attempt failure.revoked ":now" "''"}},
    m.state = {{state.pending}}, m.stage = {{stage.ready}}, m.ready_time = :now, m.attempt = m.attempt - CASE
        WHEN :refund = 1 THEN 1 ELSE 0 END,
    m.token = NULL, m.lease_end = NULL, m.lease_us = NULL
FROM queuebox.message AS m {{hint "write"}}
-- Fence: id, state, token and lease. The token is the one that revoke_read returned.
WHERE m.id = :id AND m.queue_id = :queue_id
  AND m.state = {{state.processing}} AND m.token = :token AND m.lease_end > {{now}}

-- name: dead_keys
-- Returns the ordering key of each listed dead or cancelled message, and whether the message blocks
-- that key. Leaves no rows locked.
SELECT m.id, m.ordering_key,
    CASE WHEN EXISTS (SELECT 1
        FROM queuebox.ordering_key AS k {{seek "ordering_key_name" "dirty"}}
        WHERE k.queue_id = m.queue_id AND k.name = m.ordering_key AND k.blocked_by = m.id * 2 + 1) THEN 1
            ELSE 0 END AS blocks
FROM {{list "id bigint"}}
{{join}} queuebox.dead AS m {{seek "dead_pk" "wait"}} ON m.id = j.id
WHERE m.queue_id = :queue_id AND m.ordering_key <> {{no_name}}

-- name: bulk_lock_live
-- Locks the listed live messages, and returns the columns that show whether they have changed since
-- they were seen. Skips locked rows.
SELECT m.id, m.create_time, m.state, m.attempt, m.claim_time, m.ready_time, {{is_blocked}} AS blocked, {{ties}}
FROM {{list "id bigint"}}
{{join}} queuebox.message AS m {{seek "message_pk" "try_lock"}} ON m.id = j.id
WHERE m.queue_id = :queue_id
{{for_update "try_lock" "m"}}

-- name: bulk_lock_completed
-- The counterpart of bulk_lock_live for completed messages.
SELECT m.id, m.ordering_key, m.create_time, {{state.completed}} AS state, m.attempt, m.finish_time, m.group_key, m.flow
FROM {{list "id bigint"}}
{{join}} queuebox.completed AS m {{seek "completed_pk" "try_lock"}} ON m.id = j.id
WHERE m.queue_id = :queue_id
{{for_update "try_lock" "m"}}

-- name: bulk_lock_dead
-- The counterpart of bulk_lock_live for dead and cancelled messages.
SELECT m.id, m.ordering_key, m.create_time, m.state, m.attempt, m.finish_time, m.group_key, m.flow
FROM {{list "id bigint"}}
{{join}} queuebox.dead AS m {{seek "dead_pk" "try_lock"}} ON m.id = j.id
WHERE m.queue_id = :queue_id
{{for_update "try_lock" "m"}}

-- name: redrive_copy
-- Copies the listed dead messages to the message table. Each message becomes ready at :now plus its
-- delay_us. :max_attempts is the number of additional delivery attempts; 0 uses the queue's
-- setting. The caller has locked the rows.
--
-- Messages keep their position and attempt count. An expire time in the past is cleared, because
-- the message would otherwise expire again at once. The token of a claim that was never settled is
-- kept, so that its worker is told that the lease expired. A message with an ordering key is parked
-- until it becomes the head of that key (O7), and a callback until its batch releases it again.
-- The code "unhandled" is cleared (S19), as in settle_requeue.
--
-- A parked message with no delay is stored with ready_time = create_time (see key_promote).
{{redrive_insert}}

-- part: redrive_insert
INSERT INTO queuebox.message ({{redriven_columns}}, attempt_history, limit_base,
    id, stage, neg_priority, ready_time, expire_time, key_id, token, attempt, max_attempts, wire_bytes, last_error,
    reason_code, group_key, waits_for)
SELECT {{redriven_columns "d"}}, d.attempt_history, CASE WHEN :max_attempts = 0 THEN d.attempt END, d.id,
    CASE WHEN j.waits_for > 0 THEN {{stage.parked}} WHEN j.delay_us > 0 THEN {{stage.delayed}} ELSE {{stage.ready}} END,
    -{{bigint "d.priority"}},
    CASE WHEN j.waits_for > 0 AND j.delay_us = 0 THEN d.create_time ELSE {{plus ":now" "j.delay_us"}} END,
    CASE WHEN d.expire_time > :now THEN d.expire_time END, NULLIF(j.key_id, 0),
    CASE WHEN d.action = {{action.none}} THEN d.token END, d.attempt,
    CASE WHEN :max_attempts > 0 THEN {{more_attempts ":max_attempts"}}
        WHEN q.max_attempts > 0 THEN {{more_attempts "q.max_attempts"}} ELSE 0 END,
    d.wire_bytes, d.last_error,
    CASE WHEN REPLACE(d.reason_code, ' ', '_') = 'unhandled' THEN '' ELSE d.reason_code END,
    d.group_key, j.waits_for
FROM {{list "id bigint, delay_us bigint, key_id bigint, waits_for int"}}
{{join}} queuebox.dead AS d {{seek "dead_pk" "held"}} ON d.id = j.id
{{join}} queuebox.queue AS q {{seek "queue_pk" "dirty"}} ON q.queue_id = d.queue_id

-- part: more_attempts n
-- The attempt limit that gives dead message d the given number of further attempts.
CASE WHEN d.attempt > 2147483647 - {{$n}} THEN 2147483647 ELSE d.attempt + {{$n}} END

-- name: reschedule
-- Sets the ready time of the listed pending messages. :delayed is true if :ready_time is in the
-- future. The caller has locked the rows. A message that waits for its ordering key or its batch
-- stays parked. If such a message is rescheduled to now, its ready time is set to its create time,
-- which key_promote treats as no delay (D20).
UPDATE m
SET m.ready_time = CASE WHEN m.waits_for >= {{waits.key}} AND :delayed = 0 THEN m.create_time ELSE :ready_time END,
    m.stage = CASE WHEN m.waits_for >= {{waits.key}} THEN {{stage.parked}} WHEN :delayed = 1 THEN {{stage.delayed}}
        ELSE {{stage.ready}} END
FROM {{list "id bigint"}}
{{join}} queuebox.message AS m {{seek "message_pk" "write"}} ON m.id = j.id

-- name: purge_keys_lock
-- Locks the listed idempotency keys that still refer to their messages. Skips locked rows.
SELECT k.position
FROM {{list "queue_id bigint, name name, position bigint"}}
{{join}} queuebox.idempotency_key AS k {{seek "idempotency_key_pk" "try_lock"}}
    ON k.queue_id = j.queue_id AND k.name = {{as_name "j.name"}}
WHERE k.position = j.position
{{for_update "try_lock" "k"}}

-- name: purge_keys_existing
-- Returns the listed idempotency keys that still refer to their messages, whether locked or not.
-- Purge skips a message whose key it could not lock.
SELECT k.position
FROM {{list "queue_id bigint, name name, position bigint"}}
{{join}} queuebox.idempotency_key AS k {{seek "idempotency_key_pk" "dirty"}}
    ON k.queue_id = j.queue_id AND k.name = {{as_name "j.name"}}
WHERE k.position = j.position

-- name: purge_keys_delete
-- Deletes the listed idempotency keys. The caller has locked the rows.
DELETE k FROM {{list "queue_id bigint, name name, position bigint"}}
{{join}} queuebox.idempotency_key AS k {{seek "idempotency_key_pk" "write"}}
    ON k.queue_id = j.queue_id AND k.name = {{as_name "j.name"}}
WHERE k.position = j.position

-- name: purge_pending_delete
-- Deletes the listed pending messages. The caller has locked the rows.
{{delete_listed "message"}}

-- name: purge_completed_delete
-- Deletes the listed completed messages. The caller has locked the rows.
{{delete_listed "completed"}}

-- name: dead_delete
-- Deletes the listed rows from the dead table. The caller has locked the rows.
{{delete_listed "dead"}}

-- name: purge_history
-- Deletes the settlement history of purged messages.
{{delete_listed "settlement"}}

-- part: delete_listed table
DELETE m FROM {{list "id bigint"}}
{{join}} queuebox.{{$table}} AS m {{seek (print $table "_pk") "write"}} ON m.id = j.id
WHERE m.queue_id = :queue_id
