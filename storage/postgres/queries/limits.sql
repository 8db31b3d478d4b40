-- Enforces a queue's in-flight and rate limits (L1, L2).

-- part: latest_usage
-- The newest claim_usage row of queue :queue_id.
SELECT u.rate, u.full_ns, u.listed, coalesce(u.first_seq, u.seq) AS first_seq
FROM queuebox.claim_usage u WHERE u.queue_id = :queue_id::bigint ORDER BY u.seq DESC LIMIT 1

-- name: limit_set
-- Creates or updates the claim_limit row of the queue named :name, if the queue has ever had an
-- in-flight or rate limit. Runs in the transaction that changed the queue's settings. Turning
-- max_in_flight on sets fill_time, so that limit_fill counts the existing leases.
-- Index: queue_name_key.
INSERT INTO queuebox.claim_limit AS l (queue_id, in_flight, set_time, fill_time)
SELECT q.queue_id, q.max_in_flight > 0, clock_timestamp(), clock_timestamp()
FROM queuebox.queue q
WHERE q.name = :name::text
  AND (q.max_in_flight > 0 OR q.max_claims_per_second > 0
    OR EXISTS (SELECT 1 FROM queuebox.claim_limit o WHERE o.queue_id = q.queue_id))
ON CONFLICT (queue_id) DO UPDATE
SET in_flight = excluded.in_flight, set_time = excluded.set_time, fill_time = excluded.fill_time
WHERE l.in_flight <> excluded.in_flight

-- name: limit_lock
-- Locks the claim_limit row of queue :queue_id, which serializes its claims across replicas.
-- Index: claim_limit_pkey.
SELECT l.queue_id FROM queuebox.claim_limit l WHERE l.queue_id = :queue_id::bigint FOR UPDATE

-- name: limit_fill
-- Adds the leases of queue :queue_id to its lease list, so that those granted before max_in_flight
-- was set count toward the limit (L1). It does so on the first claim after the change, and again 1
-- and 12 seconds after the change, because a claim that started earlier may commit later. The
-- server cancels a claim after 10 seconds. At other times this statement does nothing.
-- If the clock has been set back before set_time, the schedule starts over (D20).
-- Indexes: claim_limit_pkey, message_ready, claim_usage_pkey.
WITH due AS MATERIALIZED (
    UPDATE queuebox.claim_limit l
    SET fill_time = CASE
        WHEN clock_timestamp() < l.set_time + interval '1 second'
            THEN least(l.set_time, clock_timestamp()) + interval '1 second'
        WHEN clock_timestamp() < l.set_time + interval '12 seconds' THEN l.set_time + interval '12 seconds'
    END, set_time = least(l.set_time, clock_timestamp())
    WHERE l.queue_id = :queue_id::bigint AND l.fill_time IS NOT NULL
      AND (l.fill_time <= clock_timestamp() OR l.set_time > clock_timestamp())
    RETURNING l.queue_id
),
filled AS (
    INSERT INTO queuebox.claim_usage (queue_id, rate, full_ns, first_seq, listed, positions)
    SELECT :queue_id, coalesce(u.rate, 0), coalesce(u.full_ns, 0), u.first_seq, coalesce(u.listed, 0) + f.n, f.positions
    FROM (
        SELECT count(*) AS n, array_agg(m.position) AS positions
        FROM due d CROSS JOIN LATERAL (
            SELECT m.position FROM queuebox.message m
            WHERE m.queue_id = d.queue_id AND m.stage = {{stage.ready}} AND m.state IN ({{state.processing}}, {{state.settling}})
            -- The order selects message_ready.
            ORDER BY m.priority DESC
        ) m
    ) f
    LEFT JOIN ({{latest_usage}}) u ON true
    WHERE f.n > 0
)
SELECT count(*) FROM due

-- name: limit_state
-- Returns the in-flight and rate limits of queue :queue_id and their usage, for a claim of :wanted
-- messages (L1, L2). The caller has run limit_lock in an earlier statement.
--
-- The length of the lease list (see claim_usage) is an upper bound on the number of leases. While
-- that bound leaves room for the claim, the statement returns it and reads no leased message.
-- Otherwise it counts the leases. It also counts at every 2,000th entry, to keep the list short.
--
-- A listed message counts while it is settling or has a live lease. An uncommitted transaction may
-- have renewed or settled a claim whose lease appears expired, so such a message stops counting
-- only if this statement can lock it and still finds the lease expired.
--
-- first_seq, listed and kept_positions tell the claim to extend the list, or to start a new one
-- with the messages that count. A new list must be shorter by a ninth, so that a queue at a high
-- limit does not copy its list in every claim.
--
-- LATERAL with LIMIT forces one lookup per row; a join would depend on the table sizes at planning
-- time.
--
-- Indexes: queue_pkey, claim_usage_pkey, message_pkey, message_delayed.
WITH q AS MATERIALIZED (
    SELECT clock_timestamp() AS now, g.paused, g.max_in_flight, g.max_claims_per_second,
        u.rate, u.full_ns, u.first_seq, coalesce(u.listed, 0) AS listed,
        g.max_in_flight > 0 AND u.listed + :wanted::bigint <= g.max_in_flight
            AND u.listed % 2000 + :wanted < 2000 AS has_room
    FROM queuebox.queue g LEFT JOIN ({{latest_usage}}) u ON true
    WHERE g.queue_id = :queue_id
),
held AS MATERIALIZED (
    SELECT array_agg(DISTINCT s.position) AS positions,
        min(m.lease_end) FILTER (WHERE m.state = {{state.processing}}) AS first_end
    FROM (
        SELECT unnest(u.positions) AS position FROM queuebox.claim_usage u
        WHERE u.queue_id = :queue_id AND u.seq >= (SELECT q.first_seq FROM q)
          AND (SELECT q.max_in_flight > 0 AND NOT q.has_room FROM q)
    ) s
    CROSS JOIN LATERAL (
        SELECT r.state, r.lease_end FROM queuebox.message r
        WHERE r.queue_id = :queue_id AND r.position = s.position LIMIT 1
    ) m
    WHERE CASE WHEN m.state <> {{state.processing}} THEN m.state = {{state.settling}}
        WHEN m.lease_end > clock_timestamp() THEN true
        ELSE (
            SELECT r.position FROM queuebox.message r
            WHERE r.queue_id = :queue_id AND r.position = s.position AND r.state = {{state.processing}}
              AND r.lease_end <= clock_timestamp()
            LIMIT 1
            FOR UPDATE SKIP LOCKED
        ) IS NULL END
),
counted AS (
    SELECT q.*, h.*, CASE WHEN q.has_room THEN q.listed ELSE coalesce(cardinality(h.positions), 0) END AS leased
    FROM q, held h
)
SELECT c.now, c.paused, c.max_in_flight, c.max_claims_per_second,
    coalesce(c.rate, 0) AS rate, coalesce(c.full_ns, 0) AS full_ns, c.leased, c.first_end,
    (SELECT d.ready_time FROM queuebox.message d
        WHERE d.queue_id = :queue_id AND d.stage = {{stage.delayed}} AND d.ready_time > statement_timestamp()
        ORDER BY d.ready_time, d.position LIMIT 1) AS next_ready,
    CASE WHEN l.extend THEN c.first_seq END AS first_seq,
    CASE WHEN l.extend THEN c.listed ELSE c.leased END AS listed,
    CASE WHEN NOT l.extend THEN c.positions END AS kept_positions
FROM counted c CROSS JOIN LATERAL (SELECT 9 * c.leased > 8 * c.listed AS extend) l

-- name: claim_limited
-- Variant of "claim" for a queue with an in-flight or rate limit (L1, L2). The caller holds the
-- claim_limit lock.
{{template "claim" "limited"}}

-- name: claim_ready_limited
-- Variant of claim_ready_ids for one queue with an in-flight or rate limit, like claim_limited.
{{template "claim_ready" "limited"}}

-- part: record_limits
-- The CTE that claim_limited and claim_ready_limited add. If any message was leased, it appends a
-- claim_usage row (L1, L2). The caller takes the parameters from the result of limit_state.
recorded AS (
    INSERT INTO queuebox.claim_usage (queue_id, rate, full_ns, first_seq, listed, positions)
    SELECT :usage_queue_id::bigint, :max_per_second::double precision,
        CASE WHEN :max_per_second::double precision > 0
            THEN greatest(:bucket_full_ns::bigint, (extract(epoch FROM t.last) * 1000000)::bigint * 1000)
                + ceil(t.n * 1000000000::double precision / :max_per_second::double precision)::bigint
            ELSE :bucket_full_ns::bigint END,
        :first_seq::bigint, :listed::bigint + coalesce(cardinality(t.positions), 0),
        :kept_positions::bigint[] || t.positions
    FROM (
        SELECT count(*) AS n, max(l.claim_time) AS last,
            array_agg(l.position) FILTER (WHERE :list_leases::boolean) AS positions
        FROM leased l
    ) t
    WHERE t.n > 0
)

-- name: maintain_usage
-- Deletes up to :limit claim_usage rows that precede the lease list of their queue.
-- Indexes: claim_limit_pkey, claim_usage_pkey.
DELETE FROM queuebox.claim_usage
WHERE ctid = ANY (ARRAY(
    SELECT old.tid
    FROM queuebox.claim_limit l
    CROSS JOIN LATERAL (
        SELECT o.ctid AS tid FROM queuebox.claim_usage o
        WHERE o.queue_id = l.queue_id AND o.seq < (
            SELECT coalesce(n.first_seq, n.seq) FROM queuebox.claim_usage n
            WHERE n.queue_id = l.queue_id ORDER BY n.seq DESC LIMIT 1)
        LIMIT :limit
    ) old
    LIMIT :limit
))
