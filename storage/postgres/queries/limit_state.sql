-- Returns the in-flight and rate limits of queue $1 and their current usage (L1, L2). The caller
-- has run limit_lock.sql in an earlier statement.
--
-- A slot (a claim_slot row) is in use while its message is settling or has a live lease. An
-- uncommitted transaction may have renewed or settled a claim whose lease appears expired, so a
-- slot is free only if this statement can lock the message and still finds the lease expired. The
-- result also lists the slots that the claim should delete, and the old slots still in use that it
-- should reinsert with a new seq.
--
-- LATERAL with LIMIT forces one lookup per row; a join would depend on the table sizes at planning
-- time.
--
-- Indexes: queue_pkey, claim_rate_pkey, claim_slot_pkey, message_pkey, message_delayed.
WITH q AS MATERIALIZED (
    SELECT clock_timestamp() AS now, g.paused, g.max_in_flight, g.max_claims_per_second
    FROM queuebox.queue g WHERE g.queue_id = $1::bigint
),
rate_state AS MATERIALIZED (
    SELECT p.rate, p.full_ns, p.slot_from
    FROM queuebox.claim_rate p WHERE p.queue_id = $1 ORDER BY p.seq DESC LIMIT 1
),
slot AS MATERIALIZED (
    SELECT s.seq, s.position, m.state, m.lease_end,
        CASE m.state WHEN 3 THEN true WHEN 1 THEN m.lease_end > clock_timestamp() ELSE false END AS live
    FROM queuebox.claim_slot s
    LEFT JOIN LATERAL (
        SELECT r.state, r.lease_end FROM queuebox.message r
        WHERE r.queue_id = $1 AND r.position = s.position LIMIT 1
    ) m ON true
    WHERE s.queue_id = $1 AND s.seq >= coalesce((SELECT p.slot_from FROM rate_state p), 0)
      AND (SELECT q.max_in_flight > 0 FROM q)
),
expired AS MATERIALIZED (
    SELECT m.position
    FROM slot s
    CROSS JOIN LATERAL (
        SELECT r.position FROM queuebox.message r
        WHERE r.queue_id = $1 AND r.position = s.position AND r.state = 1 AND r.lease_end <= clock_timestamp()
        LIMIT 1
        FOR UPDATE SKIP LOCKED
    ) m
    WHERE s.state = 1 AND NOT s.live
),
checked AS MATERIALIZED (
    SELECT s.seq, s.position, s.state, s.lease_end,
        s.live OR (coalesce(s.state, 0) = 1 AND s.position NOT IN (SELECT o.position FROM expired o)) AS counts,
        s.seq < (SELECT max(n.seq) FROM slot n) - 4 * (SELECT q.max_in_flight FROM q)::bigint - 100 AS old
    FROM slot s
)
SELECT q.now, q.paused, q.max_in_flight, q.max_claims_per_second,
    coalesce((SELECT p.rate FROM rate_state p), 0), coalesce((SELECT p.full_ns FROM rate_state p), 0),
    (SELECT count(DISTINCT j.position) FROM checked j WHERE j.counts),
    (SELECT min(j.lease_end) FROM checked j WHERE j.counts AND j.state = 1),
    (SELECT min(j.seq) FROM checked j WHERE j.counts AND NOT j.old),
    (SELECT array_agg(j.position) FROM checked j WHERE j.counts AND j.old),
    (SELECT array_agg(j.seq) FROM checked j WHERE j.old OR NOT j.counts),
    (SELECT d.ready_time FROM queuebox.message d
        WHERE d.queue_id = $1 AND d.stage = 1 AND d.ready_time > statement_timestamp()
        ORDER BY d.ready_time, d.position LIMIT 1)
FROM q
