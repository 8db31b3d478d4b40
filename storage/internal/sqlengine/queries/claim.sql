-- Claim. Each engine supplies claim_poll and claim_lease.

-- part: claimable time
-- True if message m can be claimed now (C2, C3, C6). Messages that have expired (E7), have a
-- cancellation request (S14) or have no delivery attempts left (C18) are excluded. The periodic
-- sweep moves them to the dead table. It also ends the expired lease of a member of a group, which
-- must be admitted again.
--
-- The ready time is not checked: a message in the ready set stays claimable if the clock is set
-- back (D20). The optional argument replaces the clock.
{{unleased (or $time now)}}
      AND (m.state = {{state.pending}} OR m.group_key IS NULL)
      AND (m.max_attempts = 0 OR m.attempt < m.max_attempts)
      AND m.cancel_requested = 0
      AND (m.expire_time IS NULL OR m.expire_time > {{or $time now}})

-- part: next_limit setting
-- The attempt limit for the next claim of message m, given its queue's limit (S17). A limit that was
-- lowered still allows that claim, so a pending message always has an attempt left.
CASE WHEN m.limit_base IS NULL THEN m.max_attempts
        WHEN {{$setting}} = 0 THEN 0
        WHEN {{$setting}} <= m.attempt - m.limit_base THEN m.attempt + 1
        WHEN {{$setting}} > 2147483647 - m.limit_base THEN 2147483647
        ELSE m.limit_base + {{$setting}} END

-- part: needs_requeue
-- True if the lease of message m has expired on a later attempt than the first, and no claim has
-- moved m behind the waiting messages yet (C9). The including statement must exclude messages with
-- a live lease.
(m.state = {{state.processing}} AND m.attempt > 1 AND m.ready_time < m.lease_end)

-- part: claimable_from_cursor access
-- The FROM and WHERE clauses that select the claimable messages m from the scan cursor to the end of
-- priority :last_neg_priority.
FROM queuebox.message AS m {{scan "message_ready" $access}}
WHERE m.queue_id = :queue_id AND m.stage = {{stage.ready}}
  AND {{from_cursor}} AND m.neg_priority <= :last_neg_priority
  AND {{claimable}}

-- part: candidate_keyed
-- The value of the fragment keyed for a message m of claimable_from_cursor.
{{keyed}}

-- name: claim_lock
-- Locks up to :limit claimable messages in claim order, starting at the scan cursor (C3, C9, C19).
-- Skips locked rows. Payloads are read later, because the response size limit may still exclude
-- some messages (C13). The index provides the order, so no more than :limit rows are locked. The
-- sixth column is false if the message's lease has expired and it must first be requeued.
SELECT {{top ":limit"}} m.id, m.neg_priority, m.ready_time, m.payload_bytes, m.wire_bytes,
    CASE WHEN {{needs_requeue}} THEN 0 ELSE 1 END AS claimable,
    CASE WHEN m.state = {{state.processing}} THEN m.worker_id END AS previous_worker, {{candidate_keyed}} AS keyed
{{claimable_from_cursor "try_lock"}}
ORDER BY m.neg_priority, m.ready_time, m.id {{limit ":limit"}}
{{for_update "try_lock"}}

-- part: due_candidates index
-- The start of a query that locks up to :limit messages whose delay has elapsed, and reports whether
-- each is claimable. :now is the database time that claim_poll returned. A clock that advances
-- during the statement cannot bound an index range, so using it would scan all delayed messages.
SELECT {{top ":limit"}} m.id, m.neg_priority, m.ready_time, m.payload_bytes, m.wire_bytes,
    CASE WHEN {{claimable}} THEN 1 ELSE 0 END AS claimable,
    CASE WHEN m.state = {{state.processing}} THEN m.worker_id END AS previous_worker, {{keyed}} AS keyed
FROM queuebox.message AS m {{scan $index "try_lock"}}
WHERE m.queue_id = :queue_id AND m.stage = {{stage.delayed}} AND m.ready_time <= :now

-- name: claim_due
-- Locks due messages, earliest first. Skips locked rows.
{{due_candidates "message_delayed"}}
ORDER BY m.ready_time, m.id {{limit ":limit"}}
{{for_update "try_lock"}}

-- name: claim_due_priority
-- Returns the first delayed message, in claim order, from :neg_priority to :last_neg_priority.
SELECT {{top 1}} m.neg_priority, m.ready_time
FROM queuebox.message AS m {{scan "message_due" "skip"}}
WHERE m.queue_id = :queue_id AND m.stage = {{stage.delayed}}
  AND m.neg_priority >= :neg_priority AND m.neg_priority <= :last_neg_priority
ORDER BY m.neg_priority, m.ready_time, m.id {{limit 1}}

-- name: claim_due_level
-- Locks the due messages of one priority, earliest first. Skips locked rows.
{{due_candidates "message_due"}}
  AND m.neg_priority = :neg_priority
ORDER BY m.ready_time, m.id {{limit ":limit"}}
{{for_update "try_lock"}}

-- name: claim_due_range
-- Locks the due messages of a range of priorities, in claim order. Skips locked rows. Unlike
-- claim_due_level, it reads past the index entries of messages that are not due.
{{due_candidates "message_due"}}
  AND m.neg_priority >= :neg_priority AND m.neg_priority <= :last_neg_priority
ORDER BY m.neg_priority, m.ready_time, m.id {{limit ":limit"}}
{{for_update "try_lock"}}

-- name: claim_next
-- Returns the earliest ready time among messages whose delay has not yet elapsed.
SELECT {{top 1}} m.ready_time
FROM queuebox.message AS m {{scan "message_delayed" "skip"}}
WHERE m.queue_id = :queue_id AND m.stage = {{stage.delayed}} AND m.ready_time > :now
ORDER BY m.ready_time, m.id {{limit 1}}

-- name: claim_unleased
-- Lists up to :limit claimable messages in the same order as claim_lock, and whether each must be
-- requeued (C9). Leaves no rows locked, so that concurrent claims do not skip them.
SELECT {{top ":limit"}} m.id, {{candidate_keyed}} AS keyed, CASE WHEN {{needs_requeue}} THEN 1 ELSE 0 END AS requeue
{{claimable_from_cursor "skip"}}
ORDER BY m.neg_priority, m.ready_time, m.id {{limit ":limit"}}

-- name: claim_move
-- Puts messages whose delay or lease has ended into the ready set, at the listed ready times. The
-- caller has locked the rows.
UPDATE m
SET m.stage = {{stage.ready}}, m.ready_time = j.ready_time
FROM {{list "id bigint, ready_time time"}}
{{join}} queuebox.message AS m {{seek "message_pk" "write"}} ON m.id = j.id
WHERE m.stage < {{stage.parked}}

-- name: claim_expired
-- Records the expired lease of each listed message as a failed attempt (S16). Runs before
-- claim_lease overwrites the lease. The caller has locked the rows.
UPDATE m
SET m.attempt_history = {{append_expired "NULLIF(:max_attempt_us, 0)"}}
FROM {{list "id bigint"}}
{{join}} queuebox.message AS m {{seek "message_pk" "write"}} ON m.id = j.id
WHERE m.state = {{state.processing}}

-- name: claim_read
-- Returns the messages that claim_lease has just leased, with their payloads.
SELECT {{message_columns}}, m.payload
FROM {{list "id bigint"}}
{{join}} queuebox.message AS m {{seek "message_pk" "held"}} ON m.id = j.id

-- name: probe_priority
-- Returns the lowest neg_priority at or above :neg_priority in a queue's ready set. The periodic
-- search for messages that claims have missed (the ready probe) uses it to visit each priority in
-- turn.
SELECT {{top 1}} m.neg_priority
FROM queuebox.message AS m {{scan "message_ready" "skip"}}
WHERE m.queue_id = :queue_id AND m.stage = {{stage.ready}} AND m.neg_priority >= :neg_priority
ORDER BY m.neg_priority {{limit 1}}

-- name: probe_ready
-- Returns the ready time of the first claimable message with the given priority, if that time is
-- before :ready_time. A replica runs this periodically to find messages that claims miss because
-- their scans start at a later ready time (W7). The cost grows with the number of rows before that
-- message.
SELECT {{top 1}} m.ready_time
FROM queuebox.message AS m {{scan "message_ready" "skip"}}
WHERE m.queue_id = :queue_id AND m.stage = {{stage.ready}} AND m.neg_priority = :neg_priority AND m.ready_time < :ready_time
  AND {{claimable}}
ORDER BY m.neg_priority, m.ready_time, m.id {{limit 1}}

-- name: probe_leases
-- Returns the earliest end of the leases that are live at :now, among the messages with the given
-- priority whose ready time is before :ready_time. It reads the rows that probe_ready passed over.
-- The end of a member's lease makes nothing claimable.
SELECT MIN(m.lease_end) AS lease_end
FROM queuebox.message AS m {{scan "message_ready" "skip"}}
WHERE m.queue_id = :queue_id AND m.stage = {{stage.ready}} AND m.neg_priority = :neg_priority AND m.ready_time < :ready_time
  AND m.state = {{state.processing}} AND m.lease_end > :now AND m.group_key IS NULL

-- name: quiet_queues
-- Returns those of the listed queues that are paused or have no claimable message in the ready set,
-- each with the earliest ready time of its delayed messages. It gives up on a ready set of more
-- than 32 messages. The read is dirty, so that it sees locked rows.
SELECT q.queue_id, q.version,
    (SELECT {{top 1}} d.ready_time FROM queuebox.message AS d {{seek "message_delayed" "dirty"}}
        WHERE d.queue_id = q.queue_id AND d.stage = {{stage.delayed}} ORDER BY d.queue_id, d.ready_time {{limit 1}}) AS next_ready
FROM {{list "id bigint"}}
{{join}} queuebox.queue AS q {{seek "queue_pk" "dirty"}} ON q.queue_id = j.id
WHERE q.paused = 1 OR {{if_null}}(
    (SELECT e.id FROM queuebox.message AS e {{seek "message_ready" "dirty"}}
        WHERE e.queue_id = q.queue_id AND e.stage = {{stage.ready}} ORDER BY e.queue_id, e.neg_priority {{row_after 32}}),
    {{if_null}}((SELECT {{top 1}} m.id FROM queuebox.message AS m {{seek "message_ready" "dirty"}}
        WHERE m.queue_id = q.queue_id AND m.stage = {{stage.ready}} AND {{claimable}}
        ORDER BY m.queue_id, m.neg_priority {{limit 1}}), 0)) = 0
