-- Fast path for claim.sql, which needs no sort and does not materialize its result. It applies if
-- there is no claim id, payload limit, queue limit or due delayed message, and if the selected rows
-- fit in the response. Otherwise it leases nothing, and the caller runs claim.sql. Skips locked
-- rows.
--
-- $1: queue id. $2: maximum rows. $3: limit on wire bytes, or 0.
-- $4, $11: call and token of each rank. $5, $6: lease and worker id of each call.
-- $7 to $10: the segments to scan (parts/claimable.sql).
-- $12: where to start scanning delayed messages.
--
-- Indexes: message_ready, message_delayed.
WITH gate AS MATERIALIZED (
    SELECT clock_timestamp() AS now, NOT q.paused AND q.max_in_flight = 0 AND q.max_claims_per_second = 0
        AND (d.ready_time > statement_timestamp()) IS NOT FALSE AS open, d.ready_time AS next
    FROM queuebox.queue q
    LEFT JOIN LATERAL (
        SELECT m.ready_time
        FROM queuebox.message m
        WHERE m.queue_id = $1::integer AND m.stage = 1 AND m.ready_time >= $12::timestamptz
        ORDER BY m.ready_time, m.position
        LIMIT 1
    ) d ON true
    WHERE q.queue_id = $1::integer
),
picked AS MATERIALIZED (
    SELECT array_agg(r.tid) AS tids, sum(r.wire_bytes) AS wire, count(*) AS n
    FROM (
        SELECT m.tid, m.wire_bytes
        FROM (
            SELECT unnest($7::integer[]) AS highest, unnest($8::integer[]) AS lowest,
                unnest($9::timestamptz[]) AS ready_from, unnest($10::bigint[]) AS position_from
        ) seg
        CROSS JOIN LATERAL (
            SELECT m.ctid AS tid, m.wire_bytes
            FROM queuebox.message m
            {{claimable}}
        ) m
        LIMIT $2
    ) r
)
-- Rows are addressed by ctid, as in claim.sql, so a row updated after this statement began is not
-- found. Any row may be missing for that reason, so each one repeats the statement-level results.
UPDATE queuebox.message m
SET state = 1,
    token = ($11::uuid[])[t.rank],
    lease_end = clock_timestamp() + ($5::bigint[])[($4::integer[])[t.rank]] * interval '1 microsecond',
    lease_ms = (($5::bigint[])[($4::integer[])[t.rank]] + 999) / 1000,
    claim_time = clock_timestamp(),
    worker_id = ($6::text[])[($4::integer[])[t.rank]],
    attempt = m.attempt + 1
FROM (
    SELECT unnest(p.tids) AS tid, generate_subscripts(p.tids, 1) AS rank, p.n
    FROM picked p
    WHERE $3::bigint = 0 OR p.wire <= $3
) t
WHERE m.ctid = t.tid
RETURNING (SELECT g.now FROM gate g), t.n, (SELECT g.next FROM gate g),
    t.rank::bigint, m.position, m.idempotency_key, m.payload, {{content_columns "m"}}, m.priority, m.attempt, m.max_attempts,
    m.create_time, m.ready_time, m.expire_time, m.last_error, m.reason_code, m.lease_end,
    CASE WHEN m.key_id IS NULL THEN NULL ELSE (SELECT k.name FROM queuebox.ordering_key k WHERE k.key_id = m.key_id) END
