-- Requeues messages of queue $1 whose lease has expired: they become ready now, behind the messages
-- that are already waiting (C9). Returns their positions. It searches the first $2 claimable
-- messages in the segments $3 to $6 of the ready set (see parts/claimable.sql).
--
-- It locks only the rows that it changes, so that concurrent claims do not skip the others. A
-- locked row is left for the next claim.
--
-- Index: message_ready.
WITH unleased AS MATERIALIZED (
    SELECT r.tid, r.requeue
    FROM (
        SELECT unnest($3::integer[]) AS highest, unnest($4::integer[]) AS lowest,
            unnest($5::timestamptz[]) AS ready_from, unnest($6::bigint[]) AS position_from
    ) seg
    CROSS JOIN LATERAL (
        SELECT m.ctid AS tid, {{needs_requeue}} AS requeue
        FROM queuebox.message m
        WHERE m.queue_id = $1::bigint AND m.stage = 0 AND m.priority <= seg.highest AND m.priority >= seg.lowest
          AND (m.ready_time, m.position) >= (seg.ready_from, seg.position_from)
          AND (m.state = 0 OR (m.state = 1 AND m.lease_end <= statement_timestamp()))
          AND NOT m.cancel_requested AND (m.max_attempts = 0 OR m.attempt < m.max_attempts)
          AND (m.expire_time IS NULL OR m.expire_time > statement_timestamp())
        ORDER BY m.priority DESC, m.ready_time, m.position
        LIMIT $2
    ) r
    LIMIT $2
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
