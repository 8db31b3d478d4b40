-- A faster form of claim.sql that avoids sorting and materializing the result. It applies only if
-- the claim calls have no claim id or payload limit, the queue has no in-flight or rate limit, no
-- delayed message is due, and the selected messages fit in the response and have no expired lease.
-- Otherwise the caller must run claim.sql. Skips locked rows.
--
-- $1: queue id.
-- $2: maximum number of messages.
-- $3: maximum total wire bytes; 0 means no limit.
-- $4: for each message in claim order, the 1-based index of the claim call that receives it.
-- $5, $6: the lease duration and worker id of each claim call.
-- $7 to $10: the segments of the ready set to scan (see parts/claimable.sql).
-- $11: a claim token for each message.
-- $12: the ready time at which the scan of delayed messages starts.
--
-- Indexes: message_ready, message_delayed.
WITH gate AS MATERIALIZED (
    SELECT clock_timestamp() AS now, NOT q.paused AND q.max_in_flight = 0 AND q.max_claims_per_second = 0
        AND (d.ready_time > statement_timestamp()) IS NOT FALSE AS open, d.ready_time AS next, q.max_attempt_us
    FROM queuebox.queue q
    LEFT JOIN LATERAL (
        SELECT m.ready_time
        FROM queuebox.message m
        WHERE m.queue_id = $1::bigint AND m.stage = 1 AND m.ready_time >= $12::timestamptz
        ORDER BY m.ready_time, m.position
        LIMIT 1
    ) d ON true
    WHERE q.queue_id = $1::bigint
),
-- The clock is read after the aggregation, when all rows are locked.
picked AS MATERIALIZED (
    SELECT array_agg(r.tid) AS tids, sum(r.wire_bytes) AS wire, count(*) AS n, bool_or(r.expired) AS expired,
        clock_timestamp() AS now
    FROM (
        SELECT m.tid, m.wire_bytes, m.expired
        FROM (
            SELECT unnest($7::integer[]) AS highest, unnest($8::integer[]) AS lowest,
                unnest($9::timestamptz[]) AS ready_from, unnest($10::bigint[]) AS position_from
        ) seg
        CROSS JOIN LATERAL (
            SELECT m.ctid AS tid, m.wire_bytes, m.state = 1 AS expired
            FROM queuebox.message m
            {{claimable}}
        ) m
        LIMIT $2
    ) r
)
-- Rows are addressed by ctid, as in claim.sql, so a row updated after this statement began is not
-- found. Because any row may be missing, every result row repeats the summary columns: the current
-- time, the candidate count and the next ready time.
UPDATE queuebox.message m
SET state = 1,
    token = ($11::uuid[])[t.rank],
    lease_end = t.now + least(($5::bigint[])[($4::integer[])[t.rank]], t.max_attempt_us) * interval '1 microsecond',
    lease_ms = (least(($5::bigint[])[($4::integer[])[t.rank]], t.max_attempt_us) + 999) / 1000,
    claim_time = t.now,
    worker_id = ($6::text[])[($4::integer[])[t.rank]],
    attempt = m.attempt + 1
FROM (
    SELECT unnest(p.tids) AS tid, generate_subscripts(p.tids, 1) AS rank, p.n, p.now,
        (SELECT g.max_attempt_us FROM gate g) AS max_attempt_us
    FROM picked p
    WHERE ($3::bigint = 0 OR p.wire <= $3) AND NOT p.expired
) t
WHERE m.ctid = t.tid
RETURNING (SELECT g.now FROM gate g), t.n, (SELECT g.next FROM gate g),
    t.rank::bigint, m.position, m.idempotency_key, m.payload, {{content_columns "m"}}, m.priority, m.attempt, m.max_attempts,
    m.create_time, m.ready_time, m.expire_time, m.last_error, m.reason_code, m.lease_end,
    CASE WHEN m.key_id IS NULL THEN NULL ELSE (SELECT k.name FROM queuebox.ordering_key k WHERE k.key_id = m.key_id) END,
    m.claim_time, NULL::text AS previous_worker
