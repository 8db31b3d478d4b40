-- The statements with which claims on different queues share a transaction. See claim_shared.go in
-- package sqlengine.

-- name: claim_shared_queues
-- Returns the database time, the settings of each listed queue and the earliest ready time of its
-- delayed messages. Takes no locks.
SELECT j.i, {{now}}, q.paused, q.max_in_flight > 0 OR q.max_claims_per_second > 0, COALESCE(q.max_attempt_us, 0),
    q.max_attempts,
    (SELECT d.ready_time FROM message AS d FORCE INDEX (message_delayed)
        WHERE d.queue_id = q.queue_id AND d.stage = {{stage.delayed}} ORDER BY d.queue_id, d.ready_time LIMIT 1)
FROM {{list "i int, queue_id bigint"}}
STRAIGHT_JOIN queue AS q FORCE INDEX (PRIMARY) ON q.queue_id = j.queue_id

-- name: claim_shared_peek
-- Returns the first :limit messages of the range that claim_poll scans, with the columns of
-- claim_due. Leased messages count toward the limit, which therefore bounds the time that one queue
-- takes from the others. Takes no locks. With BETWEEN, MariaDB would sort a range of one priority.
SELECT m.id, m.neg_priority, m.ready_time, m.payload_bytes, m.wire_bytes, {{claimable}} AS claimable,
    IF(m.state = {{state.processing}}, m.worker_id, NULL) AS previous_worker, {{keyed}} AS keyed
FROM message AS m FORCE INDEX (message_ready)
WHERE m.queue_id = :queue_id AND m.stage = {{stage.ready}}
  AND m.neg_priority >= :first_neg_priority AND m.neg_priority <= :last_neg_priority
  AND (m.neg_priority <> :neg_priority OR (m.neg_priority = :neg_priority AND m.ready_time >= :ready_time))
ORDER BY m.neg_priority, m.ready_time, m.id
LIMIT :limit

-- name: claim_shared_replays
-- Returns those of the listed claim ids that were used before (C14). Fails at once if an open
-- transaction has inserted one, because claim_shared_record would wait for that transaction.
SELECT j.i
FROM {{list "i int, queue_id bigint, claim_id token"}}
STRAIGHT_JOIN claim_call AS c FORCE INDEX (PRIMARY) ON c.queue_id = j.queue_id AND c.claim_id = UNHEX(j.claim_id)
{{for_update "lock_nowait" "c"}}

-- name: claim_shared_record
-- Combines claim_call_add and claim_call_record, for Claim requests on any queues.
INSERT INTO claim_call (queue_id, claim_id, claim_time, worker_id, held)
SELECT j.queue_id, UNHEX(j.claim_id), {{now}}, j.worker_id, FROM_BASE64(j.held)
FROM {{list "queue_id bigint, claim_id token, worker_id text, held base64"}}

-- name: claim_shared_lock
-- Locks the listed messages if they are still claimable and have kept their place in the queue
-- since claim_shared_peek returned them (C9). Skips locked rows.
SELECT m.id
FROM {{list "id bigint, ready_time time"}}
STRAIGHT_JOIN message AS m FORCE INDEX (PRIMARY) ON m.id = j.id
WHERE m.stage = {{stage.ready}} AND m.state = {{state.pending}} AND m.ready_time = j.ready_time
  AND {{claimable}}
{{for_update "try_lock" "m"}}
