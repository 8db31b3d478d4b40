-- Leases ready messages to workers. In essence, a claim is:
--
--   WITH next AS (
--       SELECT ctid FROM message
--       WHERE queue_id = QUEUE AND stage = READY
--         AND (state = PENDING OR (state = PROCESSING AND lease_end <= clock_timestamp()))
--       ORDER BY priority DESC, ready_time, position
--       LIMIT WANTED FOR UPDATE SKIP LOCKED)
--   UPDATE message m
--   SET state = PROCESSING, token = NEW_TOKEN, attempt = attempt + 1, lease_end = clock_timestamp() + LEASE
--   FROM next WHERE m.ctid = next.ctid
--   RETURNING m.*
--
-- It has five forms:
--   - claim_ready_ids is the usual one, because every SDK sends a claim id. It serves several queues
--     at once.
--   - claim_ready replaces it if no call has a claim id.
--   - claim serves a queue that those decline, for example because a lease has expired.
--   - claim_ready_limited and claim_limited, in limits.sql, are the forms for a queue with an
--     in-flight or rate limit.

-- part: deliverable
-- True if message m has no live lease and may be delivered again (C6, C18, E7, S14). Only the
-- sweep ends the claim on a message of a group, which must be admitted again (G3).
--
-- Fence: state and lease. A claim takes a processing message only after its lease has ended.
(m.state = {{state.pending}} OR (m.state = {{state.processing}} AND m.lease_end <= clock_timestamp() AND m.group_key IS NULL))
  AND NOT m.cancel_requested AND (m.max_attempts = 0 OR m.attempt < m.max_attempts)
  AND (m.expire_time IS NULL OR m.expire_time > clock_timestamp())

-- part: claimable
-- The conditions and sort order that select the claimable messages of one segment of the ready set.
-- A segment is either a whole range of priorities, or a single priority starting at its scan cursor
-- (ready_from, position_from).
--
-- The ready time is not checked: a message in the ready set stays claimable if the clock is set
-- back (D20).
m.stage = {{stage.ready}}
  AND m.priority <= seg.highest AND m.priority >= seg.lowest
  AND (m.ready_time, m.position) >= (seg.ready_from, seg.position_from)
  AND {{deliverable}}
ORDER BY m.priority DESC, m.ready_time, m.position

-- part: next_limit setting
-- The attempt limit for the next claim of message m, given its queue's limit (S17). A limit that was
-- lowered still allows that claim, so a pending message always has an attempt left.
CASE WHEN m.limit_base IS NULL THEN m.max_attempts
        WHEN {{$setting}} = 0 THEN 0
        WHEN {{$setting}} <= m.attempt - m.limit_base THEN m.attempt + 1
        WHEN {{$setting}} > 2147483647 - m.limit_base THEN 2147483647
        ELSE m.limit_base + {{$setting}} END

-- part: needs_requeue
-- True if the lease of message m has expired on a later attempt than the first, and no claim has
-- moved m behind the waiting messages yet (C9). The including statement must exclude messages with
-- a live lease.
(m.state = {{state.processing}} AND m.attempt > 1 AND m.ready_time < m.lease_end)

-- part: next_delayed queue
-- The earliest future ready time of the queue's delayed messages, or NULL.
(SELECT d.ready_time FROM queuebox.message d
        WHERE d.queue_id = {{$queue}} AND d.stage = {{stage.delayed}} AND d.ready_time > statement_timestamp()
        ORDER BY d.ready_time, d.position LIMIT 1)

-- part: due_levels queue limit
-- Two queries for a WITH RECURSIVE clause whose query "earliest" holds the first due messages by
-- ready time. If it has reached its limit, "overflow" has a row and "levels" lists, highest first,
-- the priorities in which other due messages could precede those (C9).
--
-- A step to the next priority costs one index lookup. After 64 steps it is cheaper to read past
-- the entries that are not due.
overflow AS MATERIALIZED (
    SELECT e.ready_time AT TIME ZONE 'UTC' AS ready_time, e.position, (SELECT min(a.priority) FROM earliest a) AS lowest
    FROM earliest e ORDER BY e.ready_time, e.position OFFSET {{$limit}} - 1
),
levels (step, priority) AS (
    SELECT 0, 2147483648 FROM overflow
    UNION ALL
    SELECT l.step + 1, (SELECT CAST(m.priority AS bigint) FROM queuebox.message m
        WHERE m.queue_id = {{$queue}} AND m.stage = {{stage.delayed}}
          AND m.priority < l.priority AND m.priority > (SELECT o.lowest FROM overflow o)
          AND m.ready_time AT TIME ZONE 'UTC' >= (SELECT o.ready_time FROM overflow o)
          AND m.ready_time AT TIME ZONE 'UTC' <= CASE WHEN l.step < 64 THEN 'infinity'
            ELSE statement_timestamp() AT TIME ZONE 'UTC' END
        ORDER BY m.priority DESC LIMIT 1)
    FROM levels l WHERE l.priority IS NOT NULL
)

-- part: due_in_level queue
-- The conditions and sort order that select the due messages m of the priority of row l in
-- "levels" that follow those in "earliest" (see due_levels).
m.queue_id = {{$queue}} AND m.stage = {{stage.delayed}} AND m.priority = l.priority AND m.state = {{state.pending}}
          AND (m.ready_time AT TIME ZONE 'UTC', m.position)
            > ((SELECT o.ready_time FROM overflow o), (SELECT o.position FROM overflow o))
          AND m.ready_time AT TIME ZONE 'UTC' <= statement_timestamp() AT TIME ZONE 'UTC'
        ORDER BY m.ready_time AT TIME ZONE 'UTC', m.position

-- part: due_columns
-- The columns that "claim" reads from a due message m.
m.ctid AS tid, m.position, m.priority, m.ready_time, m.payload_bytes, m.wire_bytes,
        NOT m.cancel_requested AND (m.max_attempts = 0 OR m.attempt < m.max_attempts)
        AND (m.expire_time IS NULL OR m.expire_time > clock_timestamp()) AS claimable

-- part: due_by_time
-- The FROM, WHERE and ORDER BY clauses with which "claim" selects due messages m by ready time.
FROM queuebox.message m
    WHERE m.queue_id = :queue_id::bigint AND m.stage = {{stage.delayed}} AND m.ready_time <= statement_timestamp()
      AND (m.ready_time, m.position) >= (:due_from::timestamptz, :due_position::bigint)
      AND m.state = {{state.pending}}
      AND (SELECT g.open FROM gate g)
    ORDER BY m.ready_time, m.position

-- part: due_limit
-- How many due messages "claim" takes from each of the two indexes.
greatest(:wanted::bigint, 200)

-- name: claim
-- Leases up to :wanted messages of queue :queue_id for a batch of claim calls, ordered by priority,
-- ready time and position. A message's rank is its place in that order. This statement runs when
-- the faster claim_ready does not apply. It also considers the delayed messages that became due
-- first and, if more are due, those with the highest priorities. It moves those that it does not
-- lease to the ready set.
--
-- The statement skips locked rows and writes nothing if no message is ready. It applies the
-- byte limits before leasing (C13), and materializes each LIMIT so that it never leases more than
-- it returns (C19). If the queue has an in-flight or rate limit, it leases nothing and returns
-- limited = true; the caller then runs claim_limited.
--
-- The queue's maximum attempt duration caps each lease (R8). If a message had an expired lease, the
-- statement records the failed attempt (S16) and returns that lease's worker as previous_worker.
--
-- If :may_requeue is true and the statement reaches a message that claim_requeue would move, it
-- writes nothing and returns requeue = true.
--
-- Indexes: message_ready, message_delayed, message_due.
WITH RECURSIVE gate AS MATERIALIZED (
    SELECT clock_timestamp() AS now, NOT q.paused{{if ne . "limited"}} AND NOT q.limited{{end}} AS open, q.limited,
        q.max_attempt_us, q.max_attempts
    FROM (SELECT 1) one
    LEFT JOIN (SELECT g.paused, g.max_attempt_us, g.max_attempts, g.max_in_flight > 0 OR g.max_claims_per_second > 0 AS limited
        FROM queuebox.queue g WHERE g.queue_id = :queue_id::bigint) q ON true
),
first_due AS MATERIALIZED (
    SELECT m.ready_time, m.position
    {{due_by_time}}
    LIMIT 1
),
earliest AS MATERIALIZED (
    SELECT {{due_columns}}
    {{due_by_time}}
    LIMIT (SELECT count(*) FROM first_due) * {{due_limit}}
    FOR UPDATE SKIP LOCKED
),
{{due_levels ":queue_id" due_limit}},
due AS MATERIALIZED (
    SELECT * FROM earliest
    UNION ALL
    (SELECT d.* FROM levels l CROSS JOIN LATERAL (
        SELECT {{due_columns}}
        FROM queuebox.message m
        WHERE {{due_in_level ":queue_id"}}
        LIMIT {{due_limit}}
        FOR UPDATE SKIP LOCKED
    ) d
    LIMIT {{due_limit}})
),
picked AS MATERIALIZED (
    SELECT r.tid, r.position, r.priority, r.ready_time, r.payload_bytes, r.wire_bytes, r.requeue, r.previous_worker
    FROM (
        SELECT unnest(:highest::integer[]) AS highest, unnest(:lowest::integer[]) AS lowest,
            unnest(:from_times::timestamptz[]) AS ready_from, unnest(:from_positions::bigint[]) AS position_from
    ) seg
    CROSS JOIN LATERAL (
        SELECT m.ctid AS tid, m.position, m.priority, m.ready_time, m.payload_bytes, m.wire_bytes,
            :may_requeue::boolean AND {{needs_requeue}} AS requeue,
            CASE WHEN m.state = {{state.processing}} THEN coalesce(m.worker_id, '') END AS previous_worker
        FROM queuebox.message m
        WHERE m.queue_id = :queue_id AND (SELECT g.open FROM gate g) AND {{claimable}}
        LIMIT :wanted
        FOR UPDATE SKIP LOCKED
    ) r
    LIMIT :wanted
),
-- The clock is read after the sort, when all rows are locked.
ranked AS (
    SELECT c.tid, c.claimable, c.due, c.previous_worker, clock_timestamp() AS now,
        row_number() OVER w AS rank,
        sum(c.wire_bytes) OVER w AS wire_sum,
        sum(c.payload_bytes) OVER w AS payload_sum
    FROM (
        SELECT p.tid, p.position, p.priority, p.ready_time, p.payload_bytes, p.wire_bytes, true AS claimable, false AS due,
            p.previous_worker
        FROM picked p
        UNION ALL
        SELECT d.tid, d.position, d.priority, d.ready_time, d.payload_bytes, d.wire_bytes, d.claimable, true, NULL FROM due d
    ) c
    WINDOW w AS (ORDER BY c.claimable DESC, c.priority DESC, c.ready_time, c.position ROWS UNBOUNDED PRECEDING)
),
-- Assign each candidate message to a claim call. The "call" column is NULL for messages that will
-- not be leased.
taken AS (
    SELECT l.tid, l.rank, l.due, l.previous_worker, l.now, (SELECT g.max_attempts FROM gate g) AS queue_limit,
        CASE WHEN l.claimable AND l.rank <= :wanted
            AND (l.rank = 1 OR ((:max_wire_bytes::bigint = 0 OR l.wire_sum <= :max_wire_bytes)
                AND (:max_payload_bytes::bigint = 0 OR l.payload_sum <= :max_payload_bytes)))
            THEN (:call_of_rank::integer[])[l.rank] END AS call
    FROM ranked l
    WHERE NOT EXISTS (SELECT 1 FROM picked p WHERE p.requeue)
),
-- Lease the chosen rows and move the other due rows to the ready set. Rows are addressed by ctid,
-- which is stable while they are locked. With a join on (queue_id, position), a plan cached on an
-- empty table would scan the whole queue. A condition on stage would likewise let the planner scan
-- all delayed rows.
written AS (
    UPDATE queuebox.message m
    SET stage = {{stage.ready}},
        state = CASE WHEN t.call IS NULL THEN m.state ELSE {{state.processing}} END,
        -- Fence: a new token, so that no earlier claim on the message passes the token check.
        token = CASE WHEN t.call IS NULL THEN m.token ELSE (:tokens::uuid[])[t.rank] END,
        lease_end = CASE WHEN t.call IS NULL THEN m.lease_end
            ELSE t.now + least((:leases_us::bigint[])[t.call], (SELECT g.max_attempt_us FROM gate g))
                * interval '1 microsecond' END,
        lease_ms = CASE WHEN t.call IS NULL THEN m.lease_ms
            ELSE (least((:leases_us::bigint[])[t.call], (SELECT g.max_attempt_us FROM gate g)) + 999) / 1000 END,
        claim_time = CASE WHEN t.call IS NULL THEN m.claim_time ELSE t.now END,
        attempt_history = CASE WHEN m.state = {{state.processing}} THEN {{append_expired}} ELSE m.attempt_history END,
        worker_id = CASE WHEN t.call IS NULL THEN m.worker_id ELSE (:worker_ids::text[])[t.call] END,
        max_attempts = CASE WHEN t.call IS NULL THEN m.max_attempts ELSE {{next_limit "t.queue_limit"}} END,
        attempt = CASE WHEN t.call IS NULL THEN m.attempt ELSE m.attempt + 1 END
    FROM taken t
    WHERE m.ctid = t.tid AND (t.due OR t.call IS NOT NULL)
    RETURNING t.call, t.rank, m.position, m.token, m.claim_time, m.idempotency_key, {{payload_of "m"}} AS payload,
        {{content_columns "m"}},
        m.priority, m.attempt, m.max_attempts, m.create_time, m.ready_time, m.expire_time, m.last_error, m.reason_code,
        m.lease_end, m.key_id, m.group_key, m.checkpoint_data, m.limit_base, t.previous_worker
),
leased AS NOT MATERIALIZED (
    SELECT * FROM written w WHERE w.call IS NOT NULL
),
-- Record the claim calls that have a claim id, for replay (C14). The primary key of claim_call
-- rejects a concurrent request with the same claim id.
calls AS (
    INSERT INTO queuebox.claim_call (queue_id, claim_id, claim_time, worker_id, positions, tokens)
    SELECT :queue_id, (:claim_ids::uuid[])[l.call], clock_timestamp(), (:worker_ids::text[])[l.call],
        array_agg(l.position ORDER BY l.rank), array_agg(l.token ORDER BY l.rank)
    FROM leased l
    WHERE (:claim_ids::uuid[])[l.call] IS NOT NULL
    GROUP BY l.call
)
{{- if eq . "limited"}}, {{record_limits}}{{end}}
SELECT gate.now, gate.open, gate.limited, (SELECT count(*) FROM picked) AS picked, (SELECT count(*) FROM due) AS due,
    {{next_delayed ":queue_id"}} AS next_ready, EXISTS (SELECT 1 FROM overflow) AS more_due,
    (SELECT f.ready_time FROM first_due f) AS first_due, (SELECT f.position FROM first_due f) AS first_due_position,
    EXISTS (SELECT 1 FROM picked p WHERE p.requeue) AS requeue,
    l.rank, l.position, l.idempotency_key, l.payload, {{content_columns "l"}}, l.priority, l.attempt, l.max_attempts,
    l.create_time, l.ready_time, l.expire_time, l.last_error, l.reason_code, l.lease_end,
    CASE WHEN l.key_id IS NULL THEN NULL ELSE {{key_name "l"}} END AS ordering_key, l.group_key,
    l.claim_time, l.checkpoint_data, l.limit_base IS NOT NULL AS inherits_limit, l.previous_worker
FROM gate LEFT JOIN leased l ON true

-- name: claim_ready
-- A faster form of "claim" that serves several queues at once. It skips locked rows
-- and writes nothing if no message is ready.
--
-- The statement leases nothing from a queue, and the caller must run "claim", if:
--   - the queue is missing or paused, or has an in-flight or rate limit;
--   - delayed messages are due, and not all of them can be leased along with the ready ones;
--   - a selected message has an expired lease;
--   - the selected messages exceed the byte limit; or
--   - one of the queue's claim ids is already recorded (C14).
--
-- Returns a summary row for each queue that it served, and a row for each leased message.
--
-- Indexes: queue_pkey, message_ready, message_delayed, claim_call_pkey.
WITH request AS (
    SELECT unnest(:queue_ids::bigint[]) AS queue_id, unnest(:wanted::integer[]) AS wanted,
        unnest(:max_bytes::bigint[]) AS max_bytes, unnest(:due_from::timestamptz[]) AS due_from,
        unnest(:due_positions::bigint[]) AS due_position, unnest(:base_ranks::integer[]) AS base_rank,
        unnest(:first_segments::integer[]) AS first_segment, unnest(:last_segments::integer[]) AS last_segment
),
-- OFFSET 0 applies these conditions before any message is locked.
eligible AS (
    SELECT r.*, q.max_attempt_us, q.max_attempts, q.version, d.ready_time AS next, d.position AS next_position
    FROM request r
    CROSS JOIN LATERAL (
        SELECT q.max_attempt_us, q.max_attempts, q.version FROM queuebox.queue q
        WHERE q.queue_id = r.queue_id AND NOT q.paused
        {{- if ne . "limited"}} AND q.max_in_flight = 0 AND q.max_claims_per_second = 0{{end}}
        LIMIT 1
    ) q
    LEFT JOIN LATERAL (
        SELECT m.ready_time, m.position
        FROM queuebox.message m
        WHERE m.queue_id = r.queue_id AND m.stage = {{stage.delayed}}
          AND (m.ready_time, m.position) >= (r.due_from, r.due_position)
        ORDER BY m.ready_time, m.position
        LIMIT 1
    ) d ON true
    {{- if eq . "ids" "limited"}}
    WHERE NOT EXISTS (
        SELECT FROM (
            SELECT unnest((:claim_ids::uuid[])[
                (:call_of_rank::integer[])[r.base_rank + 1]:(:call_of_rank::integer[])[r.base_rank + r.wanted]
            ]) AS claim_id
        ) i
        WHERE (SELECT true FROM queuebox.claim_call c WHERE c.queue_id = r.queue_id AND c.claim_id = i.claim_id)
        OFFSET 0
      )
    {{- end}}
    OFFSET 0
),
-- The clock is read after the aggregation, when all of the queue's rows are locked.
picked AS MATERIALIZED (
    SELECT e.queue_id, e.base_rank, e.max_attempt_us, e.max_attempts, e.version, e.next, e.next_position, p.tids, p.now
    FROM eligible e
    CROSS JOIN LATERAL (
        SELECT array_agg(c.tid ORDER BY c.priority DESC, c.ready_time, c.position) AS tids, sum(c.wire_bytes) AS wire,
            bool_and(c.simple) AS simple, clock_timestamp() AS now
        FROM (
            (SELECT m.*
            FROM (
                SELECT unnest((:highest::integer[])[e.first_segment:e.last_segment]) AS highest,
                    unnest((:lowest::integer[])[e.first_segment:e.last_segment]) AS lowest,
                    unnest((:from_times::timestamptz[])[e.first_segment:e.last_segment]) AS ready_from,
                    unnest((:from_positions::bigint[])[e.first_segment:e.last_segment]) AS position_from
            ) seg
            CROSS JOIN LATERAL (
                SELECT m.ctid AS tid, m.priority, m.ready_time, m.position, m.wire_bytes, m.state = {{state.pending}} AS simple
                FROM queuebox.message m
                WHERE m.queue_id = e.queue_id AND {{claimable}}
                LIMIT e.wanted
                FOR UPDATE SKIP LOCKED
            ) m
            LIMIT e.wanted)
            UNION ALL
            SELECT due.* FROM (
                SELECT m.ctid, m.priority, m.ready_time, m.position, m.wire_bytes, m.state = {{state.pending}} AND {{deliverable}}
                FROM queuebox.message m
                WHERE e.next <= statement_timestamp() AND m.queue_id = e.queue_id AND m.stage = {{stage.delayed}}
                  AND (m.ready_time, m.position) >= (e.next, e.next_position) AND m.ready_time <= statement_timestamp()
                ORDER BY m.ready_time, m.position
                LIMIT e.wanted + 1
                FOR UPDATE SKIP LOCKED
            ) due
        ) c
    ) p
    WHERE p.tids IS NULL OR (p.simple AND cardinality(p.tids) <= e.wanted AND (e.max_bytes = 0 OR p.wire <= e.max_bytes))
),
-- Rows are addressed by ctid, as in "claim", so a row updated after this statement began is not
-- found.
leased AS (
    UPDATE queuebox.message m
    SET stage = {{stage.ready}}, state = {{state.processing}},
        -- Fence: a new token, so that no earlier claim on the message passes the token check.
        token = (:tokens::uuid[])[t.rank],
        lease_end = t.now + least((:leases_us::bigint[])[(:call_of_rank::integer[])[t.rank]], t.max_attempt_us)
            * interval '1 microsecond',
        lease_ms = (least((:leases_us::bigint[])[(:call_of_rank::integer[])[t.rank]], t.max_attempt_us) + 999) / 1000,
        claim_time = t.now,
        worker_id = (:worker_ids::text[])[(:call_of_rank::integer[])[t.rank]],
        max_attempts = {{next_limit "t.queue_limit"}},
        attempt = m.attempt + 1
    FROM (
        SELECT unnest(p.tids) AS tid, p.base_rank + generate_subscripts(p.tids, 1) AS rank, p.now, p.max_attempt_us,
            p.max_attempts AS queue_limit
        FROM picked p
    ) t
    WHERE m.ctid = t.tid
    RETURNING m.queue_id, t.rank, m.position, m.idempotency_key, {{payload_of "m"}} AS payload,
        {{content_columns "m"}}, m.priority, m.attempt,
        m.max_attempts, m.create_time, m.ready_time, m.expire_time, m.last_error, m.reason_code, m.lease_end,
        CASE WHEN m.key_id IS NULL THEN NULL ELSE {{key_name "m"}} END AS ordering_key, m.group_key,
        m.claim_time, m.checkpoint_data, m.limit_base IS NOT NULL AS inherits_limit, NULL::text AS previous_worker
)
{{- if eq . "ids" "limited"}},
-- Record the claim calls that have a claim id, as in "claim".
calls AS (
    INSERT INTO queuebox.claim_call (queue_id, claim_id, claim_time, worker_id, positions, tokens)
    SELECT min(l.queue_id), (:claim_ids::uuid[])[l.call], clock_timestamp(), (:worker_ids::text[])[l.call],
        array_agg(l.position ORDER BY l.rank), array_agg((:tokens::uuid[])[l.rank] ORDER BY l.rank)
    FROM (SELECT queue_id, rank, position, (:call_of_rank::integer[])[rank] AS call FROM leased) l
    WHERE (:claim_ids::uuid[])[l.call] IS NOT NULL
    GROUP BY l.call
)
{{- end}}
{{- if eq . "limited"}}, {{record_limits}}{{end}}
-- The join only supplies NULL message columns for the summary rows.
SELECT p.queue_id AS requested_queue_id, statement_timestamp() AS now, cardinality(p.tids) AS picked,
    CASE WHEN p.next <= statement_timestamp() THEN {{next_delayed "p.queue_id"}} ELSE p.next END AS next_ready,
    CASE WHEN p.next <= statement_timestamp() THEN p.next END AS first_due, p.next_position AS first_due_position,
    p.version, l.*
FROM picked p LEFT JOIN leased l ON false
UNION ALL
SELECT l.queue_id, NULL, NULL, NULL, NULL, NULL, NULL, l.* FROM leased l

-- name: claim_ready_ids
-- claim_ready for claim calls that have claim ids (C14).
{{template "claim_ready" "ids"}}

-- name: claim_requeue
-- Requeues messages of queue :queue_id that match needs_requeue: they become ready now, behind the
-- messages that are already waiting (C9). Returns their positions. It searches the first :limit
-- claimable messages in the given segments of the ready set (see "claimable").
--
-- It locks only the rows that it changes, so that concurrent claims do not skip the others. A
-- locked row is left for the next claim.
--
-- Index: message_ready.
WITH unleased AS MATERIALIZED (
    SELECT r.tid, r.requeue
    FROM (
        SELECT unnest(:highest::integer[]) AS highest, unnest(:lowest::integer[]) AS lowest,
            unnest(:from_times::timestamptz[]) AS ready_from, unnest(:from_positions::bigint[]) AS position_from
    ) seg
    CROSS JOIN LATERAL (
        SELECT m.ctid AS tid, {{needs_requeue}} AS requeue
        FROM queuebox.message m
        WHERE m.queue_id = :queue_id::bigint AND m.stage = {{stage.ready}} AND m.priority <= seg.highest
          AND m.priority >= seg.lowest
          AND (m.ready_time, m.position) >= (seg.ready_from, seg.position_from)
          AND (m.state = {{state.pending}} OR (m.state = {{state.processing}} AND m.lease_end <= statement_timestamp() AND m.group_key IS NULL))
          AND NOT m.cancel_requested AND (m.max_attempts = 0 OR m.attempt < m.max_attempts)
          AND (m.expire_time IS NULL OR m.expire_time > statement_timestamp())
        ORDER BY m.priority DESC, m.ready_time, m.position
        LIMIT :limit
    ) r
    LIMIT :limit
),
locked AS MATERIALIZED (
    SELECT m.ctid AS tid FROM queuebox.message m
    WHERE m.ctid = ANY (ARRAY(SELECT u.tid FROM unleased u WHERE u.requeue))
    FOR UPDATE SKIP LOCKED
)
-- A row that was updated after this statement began has a new ctid and is not found.
UPDATE queuebox.message m
SET ready_time = statement_timestamp()
WHERE m.ctid = ANY (ARRAY(SELECT l.tid FROM locked l))
RETURNING m.position

-- name: probe_ready
-- Finds claimable messages of queue :queue_id that scan cursors would skip (W7). Takes no locks.
-- The cost grows with the number of rows before the cursors.
--
-- For each scan cursor (:priorities, :ready_times, :positions), it returns the first claimable
-- message before the cursor. It also returns up to :limit priorities from the ranges that have no
-- cursor (:highest, :lowest), each with its first claimable message. Every row includes the
-- earliest ready time, before :due_below, of a delayed message. lease_end is the earliest end of
-- the live leases that the search of a priority passed over. Its ORDER BY selects the index.
--
-- Indexes: message_ready, message_delayed.
WITH RECURSIVE present (lowest, priority) AS (
    SELECT g.lowest, (SELECT m.priority FROM queuebox.message m
        WHERE m.queue_id = :queue_id::bigint AND m.stage = {{stage.ready}}
          AND m.priority <= g.highest AND m.priority >= g.lowest
        ORDER BY m.priority DESC LIMIT 1)
    FROM unnest(:highest::integer[], :lowest::integer[]) AS g (highest, lowest)
    UNION ALL
    SELECT p.lowest, (SELECT m.priority FROM queuebox.message m
        WHERE m.queue_id = :queue_id AND m.stage = {{stage.ready}} AND m.priority < p.priority AND m.priority >= p.lowest
        ORDER BY m.priority DESC LIMIT 1)
    FROM present p WHERE p.priority IS NOT NULL
),
requested AS (
    SELECT u.priority, u.ready_time, u.position
    FROM unnest(:priorities::integer[], :ready_times::timestamptz[], :positions::bigint[])
        AS u (priority, ready_time, position)
    UNION ALL
    SELECT n.priority, 'infinity', 0
    FROM (SELECT p.priority FROM present p WHERE p.priority IS NOT NULL LIMIT :limit) n
)
SELECT statement_timestamp() AS now, a.priority, f.ready_time, f.position,
    (SELECT min(passed.lease_end) FROM (
        SELECT l.lease_end FROM queuebox.message l
        WHERE l.queue_id = :queue_id AND l.stage = {{stage.ready}} AND l.priority = a.priority
          AND (l.ready_time, l.position) < (coalesce(f.ready_time, a.ready_time), coalesce(f.position, a.position))
          AND l.state = {{state.processing}} AND l.lease_end > statement_timestamp()
        ORDER BY l.ready_time, l.position) passed) AS lease_end,
    (SELECT d.ready_time FROM queuebox.message d
        WHERE d.queue_id = :queue_id AND d.stage = {{stage.delayed}} AND d.ready_time < :due_below::timestamptz
          AND d.state = {{state.pending}}
        ORDER BY d.ready_time, d.position LIMIT 1) AS due
FROM (SELECT 1) one
LEFT JOIN requested a ON true
LEFT JOIN LATERAL (
    SELECT m.ready_time, m.position
    FROM queuebox.message m
    WHERE m.queue_id = :queue_id AND m.stage = {{stage.ready}} AND m.priority = a.priority
      AND (m.ready_time, m.position) < (a.ready_time, a.position)
      AND (m.state = {{state.pending}} OR (m.state = {{state.processing}} AND m.lease_end <= clock_timestamp() AND m.group_key IS NULL))
      AND NOT m.cancel_requested AND (m.max_attempts = 0 OR m.attempt < m.max_attempts)
      AND (m.expire_time IS NULL OR m.expire_time > clock_timestamp())
    ORDER BY m.ready_time, m.position
    LIMIT 1
) f ON true
ORDER BY a.priority DESC

-- name: quiet_queues
-- Returns those of the queues :queue_ids that are paused or have no claimable message in the ready
-- set, each with the earliest ready time of its delayed messages. It gives up on a ready set
-- of more than 32 messages. Takes no locks.
-- Indexes: queue_pkey, message_ready, message_delayed.
SELECT q.queue_id, q.version,
    (SELECT d.ready_time FROM queuebox.message d
        WHERE d.queue_id = q.queue_id AND d.stage = {{stage.delayed}}
        ORDER BY d.ready_time, d.position LIMIT 1) AS next_ready
FROM queuebox.queue q
WHERE q.queue_id = ANY (:queue_ids::bigint[]) AND (q.paused OR (
    SELECT count(*) <= 32 AND count(*) FILTER (WHERE f.claimable) = 0
    FROM (SELECT {{deliverable}} AS claimable FROM queuebox.message m
        WHERE m.queue_id = q.queue_id AND m.stage = {{stage.ready}} ORDER BY m.priority DESC, m.ready_time, m.position LIMIT 33) f))
