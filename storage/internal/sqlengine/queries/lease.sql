-- Renewing and checking claims. Each engine supplies renew.

-- name: lease_try_lock
-- Locks the messages of the listed claims. Locked rows are skipped, so a claim that is not returned
-- may still be held. A later statement checks that the lease has not expired (S13).
{{lock_claims "try_lock"}}

-- name: lease_lock
-- Locks the messages of the listed claims. Unlike lease_try_lock, it waits for locked rows up to
-- the session's lock timeout.
{{lock_claims "lock"}}

-- part: lock_claims access columns
SELECT j.ord, m.lease_end{{with $columns}}, {{.}}{{end}}
FROM {{list "ord int, queue_id bigint, id bigint, token token"}}
{{join}} queuebox.message AS m {{seek "message_pk" $access}} ON m.id = j.id
-- Fence: id (in the join), state and token. A renewal checks the lease next, in renew.
WHERE m.queue_id = j.queue_id AND m.state = {{state.processing}} AND m.token = {{as_token "j.token"}}
{{for_update $access "m"}}

-- name: renewed
-- Returns each listed message's lease_end, cancel_requested and claim_time. Runs after renew, while
-- the rows are still locked.
SELECT {{now}} AS now, j.ord, m.lease_end, {{stop_requested}} AS cancel_requested, m.claim_time
FROM {{list "ord int, id bigint"}}
{{join}} queuebox.message AS m {{seek "message_pk" "held"}} ON m.id = j.id

-- name: check_claims
-- Returns each listed claim that may have ended or whose message has a cancellation request. A
-- claim may have ended if its message is no longer processing, has a different token or, on SQL
-- Server, is being written.
SELECT j.ord, m.cancel_requested
FROM {{list "ord int, queue_id bigint, id bigint, token token"}}
{{left_join}} queuebox.message AS m {{seek "message_pk" "skip"}}
    -- Fence: id, state and token, without a lock. The lease is not checked, because a renewal may
    -- be about to commit.
    ON m.id = j.id AND m.queue_id = j.queue_id AND m.state = {{state.processing}} AND m.token = {{as_token "j.token"}}
WHERE m.id IS NULL OR {{stop_requested}} = 1
