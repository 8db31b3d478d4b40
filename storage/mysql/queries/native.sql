-- The statements that each engine writes in its own way. See package sqlengine for the others.

-- name: message_insert
-- Inserts a message. For a batch, the caller repeats the VALUES list. InnoDB treats that as a
-- simple insert and assigns consecutive ids in every innodb_autoinc_lock_mode.
--
-- The subquery blocks the deletion of the queue until the transaction ends (I3). If the queue is
-- already deleted, the insert violates NOT NULL on queue_id.
-- Index: queue_guard_id.
INSERT INTO message (queue_id, stage, neg_priority, ready_time, create_time, expire_time, key_id, max_attempts, payload_bytes,
    limit_base, wire_bytes, idempotency_key, {{content_columns}}, payload, group_key, after_batch, waits_for)
VALUES ((SELECT g.queue_id FROM queue_guard AS g WHERE g.queue_id = :queue_id LOCK IN SHARE MODE),
    :stage, :neg_priority, :ready_time, :create_time, :expire_time, :key_id, :max_attempts, :payload_bytes,
    :limit_base, :wire_bytes, :idempotency_key, {{content_parameters}}, :payload, :group_key, :after_batch, :waits_for)

-- name: idempotency_add_last
-- Inserts the idempotency key of the message that the preceding statement inserted. That message
-- has no ordering key, so its position is twice its id. The statement violates the primary key if
-- another transaction has inserted the key in the meantime.
INSERT INTO idempotency_key (queue_id, name, position, create_time, content_hash)
VALUES (:queue_id, :name, 2 * LAST_INSERT_ID(), {{now}}, :content_hash)

-- name: claim_poll
-- Checks for claimable messages before a claim opens a transaction. Returns:
--   - the database time and the queue's settings
--   - the earliest ready time of a delayed message
--   - the priority and ready time of the first claimable message in a range of priorities,
--     omitting messages of priority :neg_priority whose ready time is before the scan cursor
--   - how many of :claim_ids already have a claim_call row (C14)
-- Leaves no rows locked.
SELECT {{now}}, q.paused, q.max_in_flight, q.max_claims_per_second, COALESCE(q.max_attempt_us, 0) AS max_attempt_us,
    q.max_attempts,
    (SELECT d.ready_time FROM message AS d FORCE INDEX (message_delayed)
        WHERE d.queue_id = :queue_id AND d.stage = {{stage.delayed}} ORDER BY d.ready_time, d.id LIMIT 1),
    f.neg_priority, f.ready_time,
    (SELECT COUNT(*) FROM JSON_TABLE(:claim_ids, '$[*]' COLUMNS (claim_id CHAR(32) PATH '$[0]')) AS j
        STRAIGHT_JOIN claim_call AS c ON c.queue_id = :queue_id AND c.claim_id = UNHEX(j.claim_id))
FROM queue AS q
LEFT JOIN (
    SELECT m.neg_priority, m.ready_time
    FROM message AS m FORCE INDEX (message_ready)
    WHERE m.queue_id = :queue_id AND m.stage = {{stage.ready}} AND m.neg_priority >= :first_neg_priority
        AND m.neg_priority <= :last_neg_priority
      AND (m.neg_priority < :neg_priority OR m.neg_priority > :neg_priority
        OR (m.neg_priority = :neg_priority AND m.ready_time >= :ready_time))
      AND {{claimable}}
    ORDER BY m.neg_priority, m.ready_time, m.id
    LIMIT 1
) AS f ON TRUE
WHERE q.queue_id = :queue_id

-- name: claim_lease
-- Leases the listed messages, each with its own token, lease length and worker id. The caller has
-- locked them with claim_lock, claim_due or claim_shared_lock. Apart from generated columns, the
-- only indexed one that changes is the stage of a delayed message. The clock is read once, so that a
-- lease ends exactly its length after the claim time. max_attempts is assigned first, to read
-- the old attempt.
-- Fence: the new token keeps every earlier claim on the message from passing the token check.
UPDATE (SELECT {{now}} AS now) AS clock
STRAIGHT_JOIN JSON_TABLE(:list, '$[*]' COLUMNS (id BIGINT PATH '$[0]', token CHAR(32) PATH '$[1]', lease_us BIGINT PATH '$[2]',
    worker_id VARCHAR(255) CHARACTER SET utf8mb4 PATH '$[3]', queue_limit INT PATH '$[4]')) AS j
STRAIGHT_JOIN message AS m FORCE INDEX (PRIMARY) ON m.id = j.id
SET m.max_attempts = {{next_limit "j.queue_limit"}},
    m.state = {{state.processing}}, m.stage = {{stage.ready}}, m.token = UNHEX(j.token),
    m.lease_end = clock.now + INTERVAL j.lease_us MICROSECOND,
    m.lease_us = j.lease_us, m.claim_time = clock.now, m.worker_id = j.worker_id, m.attempt = m.attempt + 1
WHERE m.stage < {{stage.parked}} AND m.state IN ({{state.pending}}, {{state.processing}})

-- name: renew
-- Sets the lease of each listed claim to end lease_us microseconds from now (R1, R4). If lease_us
-- is 0, the claim's previous lease length is used, capped at max_us. The caller has locked the rows
-- in an earlier statement (S13). If max_attempt_us is positive, the lease is not extended beyond
-- the claim time plus that duration (R8).
UPDATE {{renewal_list (print .)}}
STRAIGHT_JOIN message AS m FORCE INDEX (PRIMARY) ON m.id = j.id
SET m.lease_end = LEAST({{now}} + INTERVAL (CASE WHEN j.lease_us > 0 THEN j.lease_us
        WHEN j.max_us > 0 THEN LEAST(m.lease_us, j.max_us) ELSE m.lease_us END) MICROSECOND,
        IF(j.max_attempt_us > 0, GREATEST(m.lease_end, m.claim_time + INTERVAL j.max_attempt_us MICROSECOND),
            CAST('9999-12-31' AS DATETIME(6)))),
    m.lease_us = CASE WHEN j.lease_us > 0 THEN j.lease_us
        WHEN j.max_us > 0 THEN LEAST(m.lease_us, j.max_us) ELSE m.lease_us END{{if eq . "checkpoint"}},
    {{save_checkpoint}}{{end}}
-- Fence: id (in the join), state, token and lease, on a row that is already locked.
WHERE m.queue_id = j.queue_id
  AND m.state = {{state.processing}}
  AND m.token = UNHEX(j.token)
  AND m.lease_end > {{now}}

-- name: key_status
-- Returns, for each listed ordering key:
--   - the position of the dead message that blocked it, and whether that block still applies
--   - its head, and whether the head is pending or has an expired lease
--   - its first parked message
--   - whether a message has yet to replace older ones
-- Never waits for locks. The caller must lock the ordering key first, or lock it later and recheck
-- the result.
SELECT k.key_id, k.queue_id, k.blocked_by,
    k.blocked_by IS NOT NULL
    AND COALESCE((SELECT q.ordering_mode = {{ordering.block_on_dead}} FROM queue AS q WHERE q.queue_id = k.queue_id), 0)
    AND EXISTS (SELECT 1 FROM dead AS d WHERE d.id = k.blocked_by DIV 2 AND d.state = {{state.dead}}) AS blocked,
    h.id AS head,
    COALESCE(h.state = {{state.pending}} OR (h.state = {{state.processing}} AND h.lease_end <= {{now}}), 0) AS pending,
    (SELECT m.id FROM message AS m FORCE INDEX (message_key)
        WHERE m.key_id = k.key_id AND m.stage = {{stage.parked}} AND m.waits_for = {{waits.key}}
        ORDER BY m.key_id, m.id LIMIT 1) AS parked,
    k.replacing IS NOT NULL AS replacing
FROM JSON_TABLE(:list, '$[*]' COLUMNS (key_id BIGINT PATH '$[0]')) AS j
STRAIGHT_JOIN ordering_key AS k FORCE INDEX (PRIMARY) ON k.key_id = j.key_id
LEFT JOIN message AS h FORCE INDEX (message_head) ON h.head_of = k.key_id

-- name: limit_add
-- Creates the row that holds the state of a queue's concurrency and rate limits, if it does not
-- exist.
-- Index: primary key.
INSERT INTO claim_limit (queue_id, in_flight, set_time, fill_time)
VALUES (:queue_id, :in_flight, {{now}}, {{now}})
ON DUPLICATE KEY UPDATE queue_id = claim_limit.queue_id

-- name: explain_message
-- Returns the data that explains why a live message cannot be claimed at :now: its stage (ready,
-- delayed or parked), the head of its ordering key and any dead message that blocks the key.
-- Returns no row if the message is not live. Takes no locks.
SELECT m.stage, m.state, {{stop_requested}} AS cancel_requested, m.neg_priority, m.ready_time,
    h.id AS head, CASE h.state WHEN {{state.settling}} THEN {{state.processing}} ELSE h.state END,
    CASE WHEN m.waits_for = {{waits.key}} AND q.ordering_mode = {{ordering.block_on_dead}} THEN (
        SELECT k.blocked_by FROM ordering_key AS k STRAIGHT_JOIN dead AS d ON d.id = k.blocked_by DIV 2
        WHERE k.key_id = m.key_id AND d.state = {{state.dead}} AND k.blocked_by < m.id * 2 + 1) END,
    m.stage < {{stage.parked}} AND m.ready_time <= :now AND CASE m.state WHEN {{state.pending}} THEN TRUE
        WHEN {{state.processing}} THEN m.lease_end <= :now ELSE FALSE END
FROM message AS m
STRAIGHT_JOIN queue AS q ON q.queue_id = m.queue_id
LEFT JOIN message AS h FORCE INDEX (message_head) ON m.waits_for = {{waits.key}} AND h.head_of = m.key_id
WHERE m.id = :id AND m.queue_id = :queue_id

-- name: sample_keys
-- Returns a queue's first :limit ordering keys in name order. Each row has the ready time of the first
-- parked message. It also describes the key's head or, if there is no head, the dead message that
-- blocks the key. Takes no locks.
SELECT sampled.name,
    (SELECT m.ready_time FROM message AS m FORCE INDEX (message_key) WHERE m.key_id = sampled.key_id
        AND m.stage = {{stage.parked}} AND m.waits_for = {{waits.key}} ORDER BY m.key_id, m.stage, m.id LIMIT 1) AS next_ready,
    COALESCE(h.id, d.id) * 2 + 1 AS head, COALESCE(h.create_time, d.create_time) AS create_time,
    COALESCE(h.state, d.state) AS state, h.ready_time
FROM (SELECT k.key_id, k.name, k.blocked_by FROM ordering_key AS k FORCE INDEX (ordering_key_name)
    WHERE k.queue_id = :queue_id AND NOT ({{is_group "k.name"}}) ORDER BY k.name LIMIT :limit) AS sampled
LEFT JOIN message AS h FORCE INDEX (message_head) ON h.head_of = sampled.key_id
LEFT JOIN dead AS d FORCE INDEX (PRIMARY) ON d.id = sampled.blocked_by DIV 2 AND d.state = {{state.dead}}

-- name: sweep_queues
-- Lists the queues that have messages that are undeliverable at :now, each with the earliest
-- sweep_time. Takes no locks.
-- Reads the first index entry of each queue. A condition on the time inside the subquery would not
-- end its scan, and MySQL would sort the queue's entries if ORDER BY omitted the queue.
SELECT q.queue_id,
    (SELECT m.sweep_time FROM message AS m FORCE INDEX (message_sweep)
        WHERE m.queue_id = q.queue_id ORDER BY m.queue_id, m.sweep_time LIMIT 1) AS earliest
FROM queue AS q
HAVING earliest <= :now

-- name: retain_completed_oldest
-- Lists the queues that have completed messages past retention, with the time of the oldest one.
-- Takes no locks.
-- Index: completed_finish, with a loose index scan that reads one entry per queue.
SELECT q.queue_id, o.oldest
FROM (
    SELECT m.queue_id, MIN(m.finish_time) AS oldest
    FROM completed AS m FORCE INDEX (completed_finish)
    GROUP BY m.queue_id
) AS o
STRAIGHT_JOIN queue AS q FORCE INDEX (PRIMARY) ON q.queue_id = o.queue_id
WHERE o.oldest <= {{now}} - INTERVAL q.completed_retention_us MICROSECOND

-- name: retain_dead_oldest
-- Lists the queues that have dead messages past retention, with the time of the oldest one. Takes
-- no locks.
-- Index: dead_finish, with a loose index scan that reads one entry per queue and state.
SELECT q.queue_id, o.oldest
FROM (
    SELECT m.queue_id, m.state, MIN(m.finish_time) AS oldest
    FROM dead AS m FORCE INDEX (dead_finish)
    GROUP BY m.queue_id, m.state
) AS o
STRAIGHT_JOIN queue AS q FORCE INDEX (PRIMARY) ON q.queue_id = o.queue_id
WHERE o.state = {{state.dead}} AND q.dead_retention_us > 0
    AND o.oldest <= {{now}} - INTERVAL q.dead_retention_us MICROSECOND

-- name: retain_cancelled_oldest
-- Lists the queues that have cancelled messages past retention, with the time of the oldest one.
-- Takes no locks.
-- Index: dead_finish, with a loose index scan that reads one entry per queue and state.
SELECT q.queue_id, o.oldest
FROM (
    SELECT m.queue_id, m.state, MIN(m.finish_time) AS oldest
    FROM dead AS m FORCE INDEX (dead_finish)
    GROUP BY m.queue_id, m.state
) AS o
STRAIGHT_JOIN queue AS q FORCE INDEX (PRIMARY) ON q.queue_id = o.queue_id
WHERE o.state = {{state.cancelled}} AND o.oldest <= {{now}} - INTERVAL q.completed_retention_us MICROSECOND

-- name: retain_history_oldest
-- Lists the queues that have settlement records past retention, with the time of the oldest one.
-- Takes no locks.
-- Index: settlement_time, with a loose index scan that reads one entry per queue.
SELECT q.queue_id, o.oldest
FROM (
    SELECT m.queue_id, MIN(m.settle_time) AS oldest
    FROM settlement AS m FORCE INDEX (settlement_time)
    GROUP BY m.queue_id
) AS o
STRAIGHT_JOIN queue AS q FORCE INDEX (PRIMARY) ON q.queue_id = o.queue_id
WHERE o.oldest <= {{now}} - INTERVAL GREATEST(q.completed_retention_us, 600000000) MICROSECOND

-- part: filter
-- The conditions of core.Prefilter on the reason code, error, worker and create time of message m.
-- The column collation makes all comparisons, including INSTR, bytewise.
(:reason_codes IS NULL OR m.reason_code IN (
        SELECT j.code FROM JSON_TABLE(:reason_codes, '$[*]' COLUMNS (code VARCHAR(255) CHARACTER SET utf8mb4 PATH '$[0]')) AS j))
    AND (:error_contains IS NULL OR INSTR(m.last_error, :error_contains) > 0)
    AND (:worker_id IS NULL OR m.worker_id = :worker_id)
    AND (:min_create_time IS NULL OR m.create_time >= :min_create_time)
    AND (:max_create_time IS NULL OR m.create_time < :max_create_time)
