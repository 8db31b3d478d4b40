-- The CTEs that claim_limited.sql adds to claim.sql to record usage of the queue's limits (L1, L2).
-- If any message was leased, they update claim_slot and append a claim_rate row. The caller takes
-- the parameters from the result of limit_state.sql:
--
-- $17: the time at which the token bucket will be full, in Unix nanoseconds.
-- $18: max_claims_per_second.
-- $19: whether max_in_flight is set, in which case each new lease gets a claim_slot row.
-- $20: the positions of old leases whose claim_slot rows are reinserted with a new seq.
-- $21: the seq of the oldest claim_slot row that is kept.
-- $22: the seq values of the claim_slot rows to delete.
slots AS (
    INSERT INTO queuebox.claim_slot (queue_id, position)
    SELECT $1, p.position
    FROM (SELECT l.position FROM leased l UNION ALL SELECT unnest($20::bigint[])) p
    WHERE $19::boolean AND EXISTS (SELECT 1 FROM leased)
    RETURNING seq
),
deleted AS (
    DELETE FROM queuebox.claim_slot s
    WHERE s.queue_id = $1 AND s.seq = ANY ($22::bigint[]) AND (SELECT count(*) FROM leased) > 0
),
rate_state AS (
    INSERT INTO queuebox.claim_rate (queue_id, rate, full_ns, slot_from)
    SELECT $1, $18::double precision,
        CASE WHEN $18::double precision > 0
            THEN greatest($17::bigint, (extract(epoch FROM t.last) * 1000000)::bigint * 1000)
                + ceil(t.n * 1000000000::double precision / $18::double precision)::bigint
            ELSE $17::bigint END,
        coalesce($21::bigint, (SELECT min(s.seq) FROM slots s), 0)
    FROM (SELECT count(*) AS n, max(l.claim_time) AS last FROM leased l) t
    WHERE t.n > 0
)
