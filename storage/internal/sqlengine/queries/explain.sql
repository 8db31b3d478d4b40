-- Samples and explanations. Their results may be approximate. Each engine supplies
-- explain_message and sample_keys.

-- name: key_pending
-- Reports whether the ordering key :name has a pending message.
SELECT CASE WHEN EXISTS (
    SELECT 1
    FROM queuebox.ordering_key AS k {{seek "ordering_key_name" "dirty"}}
    {{join}} queuebox.message AS m {{seek "message_key" "dirty"}} ON m.key_id = k.key_id AND m.key_id IS NOT NULL
    WHERE k.queue_id = :queue_id AND k.name = :name AND m.state = {{state.pending}}
) THEN 1 ELSE 0 END AS pending

-- part: parked_for waits
-- The FROM and WHERE clauses for a queue's members or callbacks m that wait for the given thing.
FROM queuebox.message AS m {{seek "message_group" "dirty"}}
    WHERE m.queue_id = :queue_id AND m.waits_for = {{$waits}} AND m.wait_name IS NOT NULL

-- name: explain_ahead
-- Counts the claimable messages that precede the given message in claim order, up to 10,001.
-- Messages whose delay has elapsed at :now are included. Takes no locks.
-- Indexes: message_ready, message_delayed.
SELECT COUNT(*) AS ahead FROM (
    {{messages_ahead}}
    LIMIT 10001
) AS u

-- part: messages_ahead
-- One row for each claimable message that precedes the given message in claim order.
SELECT 1 AS one FROM queuebox.message AS m {{scan "message_ready" "dirty"}}
    WHERE m.queue_id = :queue_id AND m.stage = {{stage.ready}} AND m.neg_priority < :neg_priority AND m.ready_time <= :now
      AND {{claimable ":now"}}
    UNION ALL
    SELECT 1 FROM queuebox.message AS m {{scan "message_ready" "dirty"}}
    WHERE m.queue_id = :queue_id AND m.stage = {{stage.ready}} AND m.neg_priority = :neg_priority
        AND m.ready_time <= :ready_time
      AND (m.ready_time < :ready_time OR m.id < :id)
      AND {{claimable ":now"}}
    UNION ALL
    SELECT 1 FROM queuebox.message AS m {{scan "message_delayed" "dirty"}}
    WHERE m.queue_id = :queue_id AND m.stage = {{stage.delayed}} AND m.ready_time <= :now
      AND (m.neg_priority < :neg_priority OR (m.neg_priority = :neg_priority
        AND (m.ready_time < :ready_time OR (m.ready_time = :ready_time AND m.id < :id))))
      AND {{claimable ":now"}}

-- name: explain_limit
-- Returns a queue's rate limit state and the number of messages that count toward max_in_flight
-- (L1, L2). A message counts if it has a settlement mark or its lease is unexpired at :now. Returns
-- no row if the queue has never set max_in_flight or max_claims_per_second. Takes no locks.
SELECT l.rate, l.full_ns, (
    SELECT COUNT(*) FROM queuebox.claim_slot AS s {{hint "dirty"}}
    {{join}} queuebox.message AS m {{seek "message_pk" "dirty"}} ON m.id = s.id
    WHERE s.queue_id = :queue_id AND m.queue_id = :queue_id AND (m.state = {{state.settling}}
        OR (m.state = {{state.processing}} AND m.lease_end > :now))) AS leased
FROM queuebox.claim_limit AS l {{hint "dirty"}} WHERE l.queue_id = :queue_id

-- part: sample_columns
-- The columns of live message m, in the order that sqlrows.Sampler scans them.
m.id * 2 + {{keyed}} AS position, m.create_time, m.state,
    -m.neg_priority AS priority, m.ready_time, m.worker_id, m.claim_time, m.lease_end, m.lease_us

-- name: sample_ready
-- Returns a queue's first ready or leased messages in claim order, starting at the given priority.
-- Takes no locks.
SELECT {{top ":limit"}} {{sample_columns}}
FROM queuebox.message AS m {{scan "message_ready" "dirty"}}
WHERE m.queue_id = :queue_id AND m.stage = {{stage.ready}} AND m.neg_priority >= :neg_priority
ORDER BY m.neg_priority, m.ready_time, m.id {{limit ":limit"}}

-- name: sample_delayed
-- Returns a queue's first delayed messages, including those whose delay has ended. Takes no locks.
SELECT {{top ":limit"}} {{sample_columns}}
FROM queuebox.message AS m {{scan "message_delayed" "dirty"}}
WHERE m.queue_id = :queue_id AND m.stage = {{stage.delayed}}
ORDER BY m.ready_time, m.id {{limit ":limit"}}

-- name: sample_deferred
-- Returns the first deferred members of a queue's first groups. Takes no locks.
SELECT {{top ":limit"}} {{member_columns}}
{{parked_for waits.time}}
ORDER BY m.wait_name, m.wait_rank, m.wait_time, m.id {{limit ":limit"}}

-- name: sample_callbacks
-- Returns some of a queue's waiting callbacks. Takes no locks.
SELECT {{top ":limit"}} m.id, m.create_time, m.flow
{{parked_for waits.batch}}
ORDER BY m.wait_name {{limit ":limit"}}
