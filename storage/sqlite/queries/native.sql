-- The statements that each engine writes in its own way. See package sqlengine for the others.

-- name: message_ids
-- Reserves :count consecutive message ids and returns the highest. Ids are never reused.
UPDATE message_sequence SET last = last + :count WHERE id = 1 RETURNING last

-- name: message_insert
-- Inserts messages with ids from message_ids. insertRow in engine.go builds the rows.
INSERT INTO message ({{inserted_columns}})
SELECT * FROM {{list (replace `(\w+)` "$1 any" inserted_columns)}}

-- part: inserted_columns
id, queue_id, stage, neg_priority, ready_time, create_time, expire_time, key_id, group_key, after_batch, waits_for,
    max_attempts, limit_base, payload_bytes, wire_bytes, idempotency_key, payload, {{content_columns}}

-- name: claim_poll
-- Checks for claimable messages before a claim takes the write lock. Returns:
--   - the database time and the queue's settings
--   - the earliest ready time of a delayed message
--   - the priority and ready time of the first claimable message in a range of priorities,
--     omitting messages of priority :neg_priority whose ready time is before the scan cursor
--   - how many of :claim_ids already have a claim_call row (C14)
SELECT {{now}}, q.paused, q.max_in_flight, q.max_claims_per_second, coalesce(q.max_attempt_us, 0), q.max_attempts,
    (SELECT d.ready_time FROM message AS d INDEXED BY message_delayed
        WHERE d.queue_id = q.queue_id AND d.stage = {{stage.delayed}} ORDER BY d.ready_time LIMIT 1),
    f.neg_priority, f.ready_time,
    (SELECT count(*) FROM list(:claim_ids)
        CROSS JOIN claim_call AS c INDEXED BY claim_call_id ON c.queue_id = q.queue_id AND c.claim_id = {{as_token "c0"}})
FROM queue AS q
LEFT JOIN message AS f ON f.id = coalesce(
    {{first_claimable "m.neg_priority >= :first_neg_priority AND m.neg_priority < :neg_priority"}},
    {{first_claimable (print from_cursor " AND m.neg_priority <= :last_neg_priority")}})
WHERE q.queue_id = :queue_id

-- part: first_claimable range
-- The id of queue q's first claimable message in a range of the ready set.
(SELECT m.id FROM message AS m INDEXED BY message_ready
    WHERE m.queue_id = q.queue_id AND m.stage = {{stage.ready}} AND {{$range}}
      AND {{claimable}}
    ORDER BY m.neg_priority, m.ready_time, m.id LIMIT 1)

-- name: claim_lease
-- Leases the listed messages, each with its own token, lease length and worker id. The caller has
-- selected them with claim_lock or claim_due in the same transaction. An UPDATE reads the clock
-- once, so a lease ends exactly its length after the claim time. The statement leaves stage
-- alone, because SQLite rewrites the index entries of every assigned column, even an unchanged one.
-- Fence: the new token keeps every earlier claim on the message from passing the token check.
UPDATE message AS m NOT INDEXED
SET state = {{state.processing}}, token = {{as_token "j.token"}}, lease_end = {{now}} + j.lease_us,
    lease_us = j.lease_us, claim_time = {{now}}, worker_id = j.worker_id, attempt = m.attempt + 1,
    max_attempts = {{next_limit "j.queue_limit"}}
FROM {{list "id bigint, token token, lease_us bigint, worker_id text, queue_limit bigint"}}
WHERE m.id = j.id AND m.stage = {{stage.ready}} AND m.state IN ({{state.pending}}, {{state.processing}})

-- name: renew
-- Sets the lease of each listed claim to end lease_us microseconds from now (R1, R4). If lease_us
-- is 0, the claim's previous lease length is used, capped at max_us. If max_attempt_us is positive,
-- the lease is not extended beyond the claim time plus that duration (R8).
UPDATE message AS m NOT INDEXED
SET lease_end = min({{now}} + {{renewed_lease}},
        iif(j.max_attempt_us > 0, max(m.lease_end, m.claim_time + j.max_attempt_us), 1 << 62)),
    lease_us = {{renewed_lease}}{{if eq . "checkpoint"}},
    {{save_checkpoint | replace `(^|,\s+)m\.(\w+ = )` "$1$2"}}{{end}}
FROM {{renewal_list (print .)}}
-- Fence: id, state, token and lease, under the write lock of the database.
WHERE m.id = j.id AND m.queue_id = j.queue_id
  AND m.state = {{state.processing}}
  AND m.token = {{as_token "j.token"}}
  AND m.lease_end > {{now}}

-- part: renewed_lease
CASE WHEN j.lease_us > 0 THEN j.lease_us WHEN j.max_us > 0 THEN min(m.lease_us, j.max_us) ELSE m.lease_us END

-- name: key_status
-- Returns, for each listed ordering key:
--   - the position of the dead message that blocked it, and whether that block still applies
--   - its head, and whether the head is pending or has an expired lease
--   - its first parked message
--   - whether a message has yet to replace older ones
-- Every message except the head is parked, so the last lookup reads at most two index entries.
SELECT k.key_id, k.queue_id, k.blocked_by,
    q.ordering_mode IS {{ordering.block_on_dead}}
        AND EXISTS (SELECT 1 FROM dead AS d WHERE d.id = k.blocked_by / 2 AND d.state = {{state.dead}}),
    m.id, coalesce({{unleased now}}, 0),
    (SELECT p.id FROM message AS p INDEXED BY message_key WHERE p.key_id = k.key_id AND p.id IS NOT m.id ORDER BY p.id LIMIT 1),
    k.replacing IS NOT NULL
FROM {{list "key_id bigint"}}
CROSS JOIN ordering_key AS k ON k.key_id = j.key_id
LEFT JOIN queue AS q ON q.queue_id = k.queue_id
LEFT JOIN message AS m INDEXED BY message_head ON m.key_id = k.key_id AND m.waits_for < {{waits.key}}

-- name: limit_add
-- Creates the row that holds the state of a queue's concurrency and rate limits, if it does not
-- exist.
-- Index: primary key.
INSERT INTO claim_limit (queue_id, in_flight, set_time, fill_time)
VALUES (:queue_id, :in_flight, {{now}}, {{now}})
ON CONFLICT DO NOTHING

-- name: explain_message
-- Returns the data that explains why a live message cannot be claimed at :now: its stage (ready,
-- delayed or parked), the head of its ordering key and any dead message that blocks the key.
-- Returns no row if the message is not live.
SELECT m.stage, m.state, {{stop_requested}} AS cancel_requested, m.neg_priority, m.ready_time,
    h.id, iif(h.state = {{state.settling}}, {{state.processing}}, h.state),
    CASE WHEN m.waits_for = {{waits.key}} AND q.ordering_mode = {{ordering.block_on_dead}} THEN (
        SELECT k.blocked_by FROM ordering_key AS k CROSS JOIN dead AS d ON d.id = k.blocked_by / 2
        WHERE k.key_id = m.key_id AND d.state = {{state.dead}} AND d.id < m.id) END,
    m.stage < {{stage.parked}} AND m.ready_time <= :now AND {{unleased ":now"}}
FROM message AS m
CROSS JOIN queue AS q ON q.queue_id = m.queue_id
LEFT JOIN message AS h INDEXED BY message_head
    ON m.waits_for = {{waits.key}} AND h.key_id = m.key_id AND h.waits_for < {{waits.key}}
WHERE m.id = :id AND m.queue_id = :queue_id

-- name: sample_keys
-- Returns a queue's first :limit ordering keys in name order. Each row has the ready time of the first
-- parked message. It also describes the key's head or, if there is no head, the dead message that
-- blocks the key.
SELECT k.name,
    (SELECT m.ready_time FROM message AS m INDEXED BY message_key WHERE m.key_id = k.key_id AND m.waits_for = {{waits.key}}
        ORDER BY m.id LIMIT 1),
    coalesce(h.id, d.id) * 2 + 1, coalesce(h.create_time, d.create_time), coalesce(h.state, d.state), h.ready_time
FROM ordering_key AS k INDEXED BY ordering_key_name
LEFT JOIN message AS h INDEXED BY message_head ON h.key_id = k.key_id AND h.waits_for < {{waits.key}}
LEFT JOIN dead AS d ON d.id = k.blocked_by / 2 AND d.state = {{state.dead}}
WHERE k.queue_id = :queue_id AND NOT ({{is_group "k.name"}})
ORDER BY k.name LIMIT :limit

-- name: sweep_queues
-- Lists the queues that have messages that are undeliverable at :now, each with the earliest
-- sweep_time. Takes no locks.
-- Reads the first index entry of each queue that has any.
WITH RECURSIVE timed (queue_id) AS (
    SELECT 0
    UNION ALL
    SELECT (SELECT m.queue_id FROM message AS m INDEXED BY message_sweep
        WHERE m.queue_id > timed.queue_id AND m.sweep_time IS NOT NULL ORDER BY m.queue_id LIMIT 1)
    FROM timed WHERE timed.queue_id IS NOT NULL
)
SELECT timed.queue_id,
    (SELECT m.sweep_time FROM message AS m INDEXED BY message_sweep
        WHERE m.queue_id = timed.queue_id AND m.sweep_time <= :now ORDER BY m.sweep_time LIMIT 1) AS earliest
FROM timed
WHERE earliest IS NOT NULL

-- name: retain_completed_oldest
-- Lists the queues that have completed messages past retention, with the time of the oldest one.
{{oldest "completed AS m INDEXED BY completed_finish" "m.finish_time" "q.completed_retention_us"}}

-- name: retain_dead_oldest
-- Like retain_completed_oldest. A retention of 0 keeps dead messages forever.
{{oldest "dead AS m INDEXED BY dead_finish" "m.finish_time" "nullif(q.dead_retention_us, 0)" state.dead}}

-- name: retain_cancelled_oldest
-- Like retain_completed_oldest.
{{oldest "dead AS m INDEXED BY dead_finish" "m.finish_time" "q.completed_retention_us" state.cancelled}}

-- name: retain_history_oldest
-- Like retain_completed_oldest. Settlements are kept for at least 10 minutes (S5).
{{oldest "settlement AS m INDEXED BY settlement_time" "m.settle_time" "max(q.completed_retention_us, 600000000)"}}

-- part: oldest table time retention state
-- Reads one index entry per queue.
SELECT q.queue_id,
    (SELECT min({{$time}}) FROM {{$table}} WHERE m.queue_id = q.queue_id{{with $state}} AND m.state = {{.}}{{end}}) AS oldest
FROM queue AS q
WHERE oldest <= {{now}} - {{$retention}}

-- part: filter
-- The conditions of core.Prefilter on the reason code, error, worker and create time of message m.
(:reason_codes IS NULL OR m.reason_code IN (SELECT value ->> 0 FROM jsonb_each(:reason_codes)))
    AND (:error_contains IS NULL OR instr(m.last_error, :error_contains) > 0)
    AND (:worker_id IS NULL OR m.worker_id = :worker_id)
    AND (:min_create_time IS NULL OR m.create_time >= :min_create_time)
    AND (:max_create_time IS NULL OR m.create_time < :max_create_time)
