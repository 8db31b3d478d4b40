-- The CTEs that claim_limited.sql adds to claim.sql (L1, L2). They do nothing unless a message was
-- leased. If leases are counted ($18), they append a slot for each new lease and for each old lease
-- in $19. They delete the slots $21, found by limit_state.sql. Finally they append the new limit
-- state, computed from the time at which the token bucket is full ($16), its rate ($17) and the
-- oldest slot in use ($20).
slots AS (
    INSERT INTO queuebox.claim_slot (queue_id, position)
    SELECT $1, p.position
    FROM (SELECT l.position FROM leased l UNION ALL SELECT unnest($19::bigint[])) p
    WHERE $18::boolean AND EXISTS (SELECT 1 FROM leased)
    RETURNING seq
),
deleted AS (
    DELETE FROM queuebox.claim_slot s
    WHERE s.queue_id = $1 AND s.seq = ANY ($21::bigint[]) AND (SELECT count(*) FROM leased) > 0
),
rate_state AS (
    INSERT INTO queuebox.claim_rate (queue_id, rate, full_ns, slot_from)
    SELECT $1, $17::double precision,
        CASE WHEN $17::double precision > 0
            THEN greatest($16::bigint, (extract(epoch FROM t.last) * 1000000)::bigint * 1000)
                + ceil(t.n * 1000000000::double precision / $17::double precision)::bigint
            ELSE $16::bigint END,
        coalesce($20::bigint, (SELECT min(s.seq) FROM slots s), 0)
    FROM (SELECT count(*) AS n, max(l.claim_time) AS last FROM leased l) t
    WHERE t.n > 0
)
