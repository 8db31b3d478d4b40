-- Claim requests that are retried (C14) or undone (C15).

-- name: claim_call_add
-- Inserts a claim_call row for each Claim request that has a claim id, before any message is
-- claimed. The primary key rejects a concurrent request with the same claim id (C14).
INSERT INTO queuebox.claim_call (queue_id, claim_id, claim_time, worker_id, held)
SELECT :queue_id, {{as_token "j.claim_id"}}, {{now}}, j.worker_id, {{no_name}}
FROM {{list "claim_id token, worker_id text"}}

-- name: claim_call_record
-- Stores the positions and tokens of the messages that each Claim request received, in the row that
-- claim_call_add inserted.
UPDATE c
SET c.held = {{from_base64 "j.held"}}
FROM {{list "claim_id token, held base64"}}
{{join}} queuebox.claim_call AS c {{seek "claim_call_pk" "write"}}
    ON c.queue_id = :queue_id AND c.claim_id = {{as_token "j.claim_id"}}

-- name: claim_call_lock
-- Locks and returns the claim_call rows with the listed claim ids. The lock prevents one
-- transaction from undoing a Claim request while another returns its messages to a retry (C15).
-- Waits for uncommitted rows.
SELECT c.claim_id, c.worker_id, c.replayed, c.held
FROM {{list "claim_id token"}}
{{join}} queuebox.claim_call AS c {{seek "claim_call_pk" "lock"}}
    ON c.queue_id = :queue_id AND c.claim_id = {{as_token "j.claim_id"}}
{{for_update "lock" "c"}}

-- name: claim_replay
-- Returns the messages of the listed claims that are still held, so that a retried Claim request
-- receives them again (C14).
SELECT {{message_columns}}, m.payload
FROM {{list "id bigint, token token"}}
{{join}} queuebox.message AS m {{seek "message_pk" "wait"}} ON m.id = j.id
-- Fence: id (in the join), state, token and lease, so that a lost claim is not delivered again.
WHERE m.queue_id = :queue_id
  AND m.state = {{state.processing}}
  AND m.token = {{as_token "j.token"}}
  AND m.lease_end > {{now}}

-- name: claim_call_replayed
-- Marks the listed claim_call rows as replayed: a retry of the Claim request has received their
-- messages, so the claims must no longer be undone (C15). The caller has locked the rows.
UPDATE c
SET c.replayed = 1
FROM {{list "claim_id token"}}
{{join}} queuebox.claim_call AS c {{seek "claim_call_pk" "write"}}
    ON c.queue_id = :queue_id AND c.claim_id = {{as_token "j.claim_id"}}
WHERE c.replayed = 0

-- name: claim_call_drop
-- Deletes the claim_call rows of Claim requests that received no messages or are being undone
-- because the worker disconnected. A row is kept if a retry of the request has already received its
-- messages (C15). If such a retry is in progress, the statement waits for it.
DELETE c
FROM {{list "claim_id token"}}
{{join}} queuebox.claim_call AS c {{seek "claim_call_pk" "write"}}
    ON c.queue_id = :queue_id AND c.claim_id = {{as_token "j.claim_id"}}
WHERE c.replayed = 0

-- name: unclaim_lock
-- Locks the messages of the listed claims before they are undone (C15). Fails if a row is locked.
-- Skipping the row would leave a lease that no worker holds, and waiting could deadlock with a
-- retry of the claim.
{{lock_claims "lock_nowait" ties}}

-- name: unclaim
-- Undoes claims that never reached their worker (C15). The delivery does not count as an attempt,
-- the message is ready at once and no settlement is recorded. The caller has locked the rows. The
-- lease may have expired, because no worker ever held it.
UPDATE m
SET m.state = {{state.pending}}, m.stage = {{stage.ready}}, m.ready_time = {{now}}, m.attempt = m.attempt - 1,
    m.token = NULL, m.lease_end = NULL, m.lease_us = NULL, m.claim_time = NULL
FROM {{list "queue_id bigint, id bigint, token token"}}
{{join}} queuebox.message AS m {{seek "message_pk" "write"}} ON m.id = j.id
-- Fence: id (in the join), state and token. The lease is deliberately not checked.
WHERE m.queue_id = j.queue_id
  AND m.state = {{state.processing}}
  AND m.token = {{as_token "j.token"}}

-- name: maintain_calls
-- Returns the next :limit claim_call rows created at or before :until, oldest first, as candidates
-- for deletion.
SELECT {{top ":limit"}} c.queue_id, c.claim_id, c.claim_time, c.held
FROM queuebox.claim_call AS c {{scan "claim_call_time" "skip"}}
WHERE c.claim_time >= :after_time AND c.claim_time <= :until
    AND (c.claim_time > :after_time OR c.queue_id > :after_queue_id
        OR (c.queue_id = :after_queue_id AND c.claim_id > :after_claim_id))
ORDER BY c.claim_time, c.queue_id, c.claim_id {{limit ":limit"}}

-- name: maintain_held
-- Reports which of the listed claim_call rows must be kept. A row is kept while any of its messages
-- still has the token recorded in the row and is either processing or has a settlement mark. Takes
-- no locks.
SELECT DISTINCT j.n
FROM {{list "n int, id bigint, token token"}}
{{join}} queuebox.message AS m {{seek "message_pk" "dirty"}} ON m.id = j.id
WHERE m.state IN ({{state.processing}}, {{state.settling}}) AND m.token = {{as_token "j.token"}}

-- name: maintain_delete
-- Deletes the listed claim_call rows. Matching on claim_time protects the row of a newer Claim
-- request that has reused the claim id.
DELETE c
FROM {{list "queue_id bigint, claim_id token, claim_time time"}}
{{join}} queuebox.claim_call AS c {{seek "claim_call_pk" "write"}}
    ON c.queue_id = j.queue_id AND c.claim_id = {{as_token "j.claim_id"}}
WHERE c.claim_time = j.claim_time

-- name: history_live
-- Locks the listed live messages and returns their attempt histories. Fails if a row is locked.
{{lock_history "message"}}

-- name: history_dead
-- Locks the listed dead messages and returns their attempt histories. Fails if a row is locked.
{{lock_history "dead"}}

-- part: lock_history table
SELECT j.ord, m.attempt_history
FROM {{list "ord int, queue_id bigint, id bigint"}}
{{join}} queuebox.{{$table}} AS m {{seek (print $table "_pk") "lock_nowait"}} ON m.id = j.id
WHERE m.queue_id = j.queue_id
{{for_update "lock_nowait" "m"}}

-- name: refund_live
-- Takes back one attempt of a live message and replaces its history (C20). The caller has locked
-- the row.
{{refund "message"}}

-- name: refund_dead
-- Takes back one attempt of a dead message and replaces its history (C20). The caller has locked
-- the row.
{{refund "dead"}}

-- part: refund table
UPDATE m
SET m.attempt = m.attempt - 1, m.attempt_history = :history
FROM queuebox.{{$table}} AS m {{seek (print $table "_pk") "write"}}
WHERE m.id = :id
