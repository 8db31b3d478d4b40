-- Replays a claim call that a worker repeats (C14), and undoes claims that were not delivered (C15).

-- name: claim_calls
-- Finds earlier claim calls on queue :queue_id that used any of the :claim_ids (C14).
-- Index: claim_call_pkey.
SELECT c.claim_id, c.worker_id
FROM unnest(:claim_ids::uuid[]) AS u (claim_id) CROSS JOIN LATERAL (
    SELECT c.claim_id, c.worker_id FROM queuebox.claim_call c WHERE c.queue_id = :queue_id AND c.claim_id = u.claim_id LIMIT 1
) c

-- name: claim_replayed
-- Locks a claim_call row. If one of its claims is still held, marks the row as replayed, after which
-- its messages cannot be unclaimed (C15). Returns no row if they have already been unclaimed.
-- Indexes: claim_call_pkey, message_pkey.
UPDATE queuebox.claim_call c SET replayed = c.replayed OR EXISTS (
    SELECT FROM unnest(c.positions, c.tokens) AS held (position, token)
    JOIN {{held_message}} ON {{still_held}})
WHERE c.queue_id = :queue_id AND c.claim_id = :claim_id AND c.worker_id = :worker_id
RETURNING clock_timestamp()

-- name: claim_replay
-- Returns the claims that were granted to :claim_id on queue :queue_id and are still held, with
-- their original tokens and lease ends (C14). Runs after claim_replayed in the same transaction.
-- Indexes: claim_call_pkey, message_pkey.
SELECT m.token, m.worker_id, m.position, m.idempotency_key, {{payload_of "m"}} AS payload, {{content_columns "m"}},
    m.priority, m.attempt, m.max_attempts, m.create_time, m.ready_time, m.expire_time, m.last_error,
    m.reason_code, m.lease_end,
    {{key_name "m"}} AS ordering_key, m.group_key, m.claim_time, m.checkpoint_data, m.limit_base IS NOT NULL AS inherits_limit
FROM queuebox.claim_call c
CROSS JOIN LATERAL unnest(c.positions, c.tokens) WITH ORDINALITY AS held (position, token, ord)
JOIN {{held_message}} ON {{still_held}}
WHERE c.queue_id = :queue_id AND c.claim_id = :claim_id
ORDER BY held.ord

-- part: held_message
-- The message m at the position "held" of claim call c.
LATERAL (SELECT m.* FROM queuebox.message m WHERE m.queue_id = c.queue_id AND m.position = held.position LIMIT 1) m

-- part: still_held
-- Fence: state, token and lease. The fragment held_message has matched the id.
CASE WHEN m.token = held.token THEN m.state = {{state.processing}} AND m.lease_end > clock_timestamp() ELSE false END

-- name: unclaim
-- Undoes claims (:positions, :tokens) on queue :queue_id that never reached their worker (C15). The
-- delivery attempt is not counted, the message is ready at once and no history is written. The
-- lease may have expired, because no worker ever held it. The caller cancels the messages that the
-- result lists as replaced.
--
-- Does nothing if a retry of the request with :claim_id has since received the claims. Locking the
-- claim_call row waits for any such retry that is in progress. The row is deleted only together
-- with a claim, because it may otherwise belong to a later request.
--
-- Fails if a message is locked. Skipping the row would leave a lease that no worker holds, and
-- waiting could deadlock with a retry of the claim.
--
-- Indexes: claim_call_pkey, message_pkey.
WITH request AS MATERIALIZED (
    SELECT c.replayed FROM queuebox.claim_call c WHERE c.queue_id = :queue_id AND c.claim_id = :claim_id::uuid FOR UPDATE
),
locked AS MATERIALIZED (
    SELECT m.queue_id, m.position
    FROM unnest(:positions::bigint[], :tokens::uuid[]) AS u (position, token)
    CROSS JOIN LATERAL (
        SELECT m.queue_id, m.position FROM queuebox.message m
        -- Fence: id, state and token. The lease is not checked, because no worker received it.
        WHERE m.queue_id = :queue_id AND m.position = u.position
          AND CASE WHEN m.token = u.token THEN m.state = {{state.processing}} ELSE false END
        FOR UPDATE NOWAIT
    ) m
    WHERE NOT EXISTS (SELECT FROM request r WHERE r.replayed)
),
released AS (
    UPDATE queuebox.message m
    SET state = {{state.pending}}, stage = {{pending_stage "m" "false"}},
        ready_time = clock_timestamp(), attempt = m.attempt - 1,
        token = NULL, lease_end = NULL, claim_time = NULL, lease_ms = NULL
    FROM locked l
    WHERE {{join_message "l"}}
    RETURNING m.replaced, {{moved_columns}}
),
forgotten AS (
    DELETE FROM queuebox.claim_call c
    WHERE c.queue_id = :queue_id AND c.claim_id = :claim_id AND EXISTS (SELECT FROM released)
)
SELECT clock_timestamp() AS now, (SELECT count(*) FROM released) AS count,
    ARRAY(SELECT r.position FROM released r WHERE r.replaced) AS replaced, {{report (moved "released" "true")}} AS reported

-- name: maintain_calls
-- Deletes up to :limit claim_call rows that are over an hour old and whose claims have all ended.
-- It starts at claim time :from and skips locked rows. Returns whether the limit was reached and
-- the value of :from for the next batch.
-- Indexes: claim_call_time, message_pkey.
WITH old AS MATERIALIZED (
    SELECT c.ctid AS tid
    FROM queuebox.claim_call c
    WHERE c.claim_time >= :from::timestamptz AND c.claim_time < statement_timestamp() - interval '1 hour'
      AND NOT EXISTS (
        SELECT 1
        FROM unnest(c.positions, c.tokens) AS held (position, token)
        CROSS JOIN {{held_message}}
        WHERE m.token = held.token AND m.state IN ({{state.processing}}, {{state.settling}})
      )
    ORDER BY c.claim_time
    LIMIT :limit::bigint
    FOR UPDATE OF c SKIP LOCKED
),
deleted AS (
    DELETE FROM queuebox.claim_call c WHERE c.ctid = ANY (ARRAY(SELECT o.tid FROM old o))
    RETURNING c.claim_time
)
SELECT count(*) >= :limit::bigint AS more, coalesce(max(d.claim_time), :from::timestamptz) AS last_time FROM deleted d

-- name: refund_live
-- Takes back the attempts of the claims whose expiry is in a live message's history, and removes
-- those entries (C20). Runs after "unclaim", with the same parameters.
-- Indexes: claim_call_pkey, message_pkey.
{{refund "message"}}

-- name: refund_dead
-- Like refund_live, for dead messages. It runs last, so it sees a message that has just died.
-- Indexes: claim_call_pkey, dead_pkey.
{{refund "dead"}}

-- part: refund table
WITH locked AS MATERIALIZED (
    SELECT l.queue_id, l.position, u.token
    FROM unnest(:positions::bigint[], :tokens::uuid[]) AS u (position, token)
    CROSS JOIN LATERAL (
        SELECT m.queue_id, m.position FROM queuebox.{{$table}} m
        -- Fence: id and token. The claim has ended, so its token must be in the attempt history.
        WHERE m.queue_id = :queue_id::bigint AND m.position = u.position AND u.token IN ({{expired_tokens}})
        FOR UPDATE NOWAIT
    ) l
    WHERE NOT EXISTS (
        SELECT FROM queuebox.claim_call c WHERE c.queue_id = :queue_id AND c.claim_id = :claim_id::uuid AND c.replayed)
)
UPDATE queuebox.{{$table}} m
SET attempt = m.attempt - 1, attempt_history = (
    SELECT jsonb_agg(h.entry ORDER BY h.n) FROM jsonb_array_elements(m.attempt_history) WITH ORDINALITY AS h (entry, n)
    WHERE CAST(h.entry ->> 6 AS uuid) IS DISTINCT FROM l.token)
FROM locked l
WHERE {{join_message "l"}}

-- name: running_writers
-- Returns the transactions that are writing to the message table or committing such a write, and
-- so may be a claim whose response was lost (C20). Unless :transactions is NULL, considers only
-- those.
SELECT coalesce(array_agg(l.virtualtransaction), '{}')
FROM pg_catalog.pg_locks l
WHERE l.relation = 'queuebox.message'::regclass AND l.mode = 'RowExclusiveLock'
  AND (:transactions::text[] IS NULL OR l.virtualtransaction = ANY (:transactions))
  AND (SELECT a.state NOT LIKE 'idle%' FROM pg_catalog.pg_stat_get_activity(l.pid) a WHERE a.pid = l.pid)

-- name: find_claims
-- Finds the messages of queue :queue_id that have or had one of the :tokens, which a claim sent
-- :elapsed_us ago (C20). Returns the 0-based index of the token with each. Tokens have no index, so
-- the statement reads all live messages of the queue. The extra hour allows for a clock step.
-- Indexes: message_pkey, dead_finish.
SELECT array_position(:tokens::uuid[], t.token) - 1::bigint AS index, m.position, m.create_time
FROM (
    SELECT m.position, m.create_time, m.token, m.attempt_history FROM queuebox.message m
    WHERE m.queue_id = :queue_id::bigint AND m.attempt > 0
    UNION ALL
    (SELECT d.position, d.create_time, d.token, d.attempt_history FROM queuebox.dead d
    WHERE d.queue_id = :queue_id AND d.state = {{state.dead}} AND d.finish_time > '-infinity'
      AND d.finish_time > statement_timestamp() - :elapsed_us::bigint * interval '1 microsecond' - interval '1 hour'
    -- The order selects dead_finish.
    ORDER BY d.finish_time)
) m
CROSS JOIN LATERAL (SELECT m.token UNION {{expired_tokens}}) AS t (token)
WHERE t.token = ANY (:tokens)
