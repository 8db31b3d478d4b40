-- Extends and checks leases.

-- name: renew
-- Renews claims (:queue_ids, :positions, :tokens) for :leases_us, measured after the row is locked
-- (R1, S13). A duration of 0 reuses the previous lease duration, capped at :max_leases_us. Locked
-- rows are skipped, so a claim missing from the result is not necessarily lost. Unless it changes
-- sweep_time, the update can be a heap-only tuple (HOT) update.
-- If :max_attempts_us is positive, the lease is not extended beyond the claim time plus that
-- duration (R8). The statement also saves checkpoints (CP1); see checkpointArgs.
-- Index: message_pkey.
WITH locked AS MATERIALIZED (
    SELECT u.ord, u.max_us, u.lease_us, u.max_attempt_us, m.queue_id, m.position, m.lease_end, m.lease_ms,
        u.checkpoint_sequence, {{accepted_checkpoint}}
    FROM unnest(:queue_ids::bigint[], :positions::bigint[], :tokens::uuid[],
            :leases_us::bigint[], :max_leases_us::bigint[], :max_attempts_us::bigint[],
            :checkpoints::bytea[], :checkpoint_sequences::bigint[], :progress::text[])
        WITH ORDINALITY AS u (queue_id, position, token, lease_us, max_us, max_attempt_us,
            checkpoint_data, checkpoint_sequence, progress, ord)
    -- Fence: id, state and token. The lease is checked below, once the row is locked.
    JOIN queuebox.message m ON {{join_message "u"}}
        AND CASE WHEN m.token = u.token THEN m.state = {{state.processing}} ELSE false END
    FOR UPDATE OF m{{if ne . "wait"}} SKIP LOCKED{{end}}
),
-- Read the clock once per row, after the row is locked.
timed AS MATERIALIZED (
    SELECT l.*, clock_timestamp() AS now FROM locked l
),
wanted AS MATERIALIZED (
    SELECT l.ord, l.queue_id, l.position, l.max_attempt_us, l.new_checkpoint, l.new_progress, l.checkpoint_sequence,
        CASE WHEN l.lease_us > 0 THEN l.lease_us
            WHEN l.max_us > 0 THEN least(l.lease_ms::bigint * 1000, l.max_us)
            ELSE l.lease_ms::bigint * 1000 END AS lease_us
    FROM timed l
    -- Fence: the lease has not ended, by a clock reading from after the lock.
    WHERE l.lease_end > l.now
),
renewed AS (
    UPDATE queuebox.message m
    SET lease_end = least(clock_timestamp() + w.lease_us * interval '1 microsecond',
            CASE WHEN w.max_attempt_us > 0
                THEN greatest(m.lease_end, m.claim_time + w.max_attempt_us * interval '1 microsecond') END),
        lease_ms = (w.lease_us + 999) / 1000,
        {{save_checkpoint "w"}},
        checkpoint_sequence = CASE WHEN w.new_checkpoint IS NULL THEN m.checkpoint_sequence ELSE w.checkpoint_sequence END,
        checkpoint_claim = CASE WHEN w.new_checkpoint IS NULL THEN m.checkpoint_claim ELSE m.token END
    FROM wanted w
    WHERE {{join_message "w"}}
    RETURNING w.ord, m.lease_end, {{must_stop}} AS cancel_requested, m.claim_time
)
SELECT clock_timestamp() AS now, r.ord, r.lease_end, r.cancel_requested, r.claim_time
FROM (SELECT 1) one LEFT JOIN (
    SELECT ord, lease_end, cancel_requested, claim_time FROM renewed
    UNION ALL
    -- These leases had expired when checked under the row lock, so the claims are definitely lost.
    SELECT t.ord, NULL, NULL, NULL FROM timed t WHERE t.lease_end <= t.now
) r ON true

-- part: must_stop
-- True if the worker of message m is asked to stop. One whose message was only replaced may finish.
(m.cancel_requested AND NOT m.replaced)

-- part: accepted_checkpoint
-- The checkpoint and progress that item u saves in message m. NULL keeps the stored value.
CASE WHEN {{checkpoint_is_stale}} THEN NULL ELSE u.checkpoint_data END AS new_checkpoint,
        CASE WHEN {{checkpoint_is_stale}} THEN NULL ELSE u.progress END AS new_progress

-- part: checkpoint_is_stale
-- True if the claim has saved a checkpoint with a higher sequence number (CP2). The number is
-- stored with the claim's token, so a new claim need not reset it.
u.checkpoint_data IS NOT NULL AND m.checkpoint_claim = m.token AND m.checkpoint_sequence > u.checkpoint_sequence

-- part: save_checkpoint item
-- Assigns the columns of accepted_checkpoint. An unchanged checkpoint is neither read nor copied.
checkpoint_data = coalesce({{$item}}.new_checkpoint, m.checkpoint_data), progress = coalesce({{$item}}.new_progress, m.progress),
        wire_bytes = {{new_wire_bytes $item}}

-- part: new_wire_bytes item
-- A delivery carries the checkpoint, so its size counts toward that of the response (C13).
m.wire_bytes + coalesce(octet_length({{$item}}.new_checkpoint) - coalesce(octet_length(m.checkpoint_data), 0), 0)

-- name: renew_wait
-- Variant of "renew" that waits for locked rows, up to lock_timeout. Both use one template, so they
-- validate claims identically.
{{template "renew" "wait"}}

-- name: check_claims
-- Returns the listed claims that need attention: the message is no longer processing under that
-- token, or its cancellation was requested. Takes no locks.
-- Index: message_pkey.
SELECT u.ord, m.cancel_requested
FROM unnest(:queue_ids::bigint[], :positions::bigint[], :tokens::uuid[]) WITH ORDINALITY
    AS u (queue_id, position, token, ord)
-- Fence: id, state and token. This only reports on claims, and does not check the lease.
LEFT JOIN queuebox.message m ON {{join_message "u"}}
    AND CASE WHEN m.token = u.token THEN m.state = {{state.processing}} ELSE false END
WHERE m.position IS NULL OR {{must_stop}}
