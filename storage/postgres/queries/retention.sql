-- Deletes finished messages and settlement history when their retention ends.

-- part: completed_is_retained
-- True if completed message c of queue q is within its retention. Reads ignore older rows, so
-- deletion can happen later.
c.finish_time + q.completed_retention_us * interval '1 microsecond' > clock_timestamp()

-- part: dead_is_retained
-- Likewise for dead or canceled message d.
CASE WHEN d.state = {{state.cancelled}}
        THEN d.finish_time + q.completed_retention_us * interval '1 microsecond' > clock_timestamp()
    ELSE q.dead_retention_us = 0 OR d.finish_time + q.dead_retention_us * interval '1 microsecond' > clock_timestamp() END

-- part: expired kind
-- The FROM and WHERE clauses that select the expired rows (alias m) of queue q. The default kind of
-- row is completed messages. A dead retention of 0 keeps messages forever. Settlement history is
-- kept for at least ten minutes (S5).
{{if eq $kind "history" -}}
FROM queuebox.settlement m
        WHERE m.queue_id = q.queue_id AND m.settle_time > '-infinity'
          AND m.settle_time <= statement_timestamp()
              - greatest(q.completed_retention_us, 600000000) * interval '1 microsecond'
{{- else if eq $kind "dead" -}}
FROM queuebox.dead m
        WHERE m.queue_id = q.queue_id AND m.state = {{state.dead}} AND m.finish_time > '-infinity' AND q.dead_retention_us > 0
          AND m.finish_time <= statement_timestamp() - q.dead_retention_us * interval '1 microsecond'
{{- else if eq $kind "cancelled" -}}
FROM queuebox.dead m
        WHERE m.queue_id = q.queue_id AND m.state = {{state.cancelled}} AND m.finish_time > '-infinity'
          AND m.finish_time <= statement_timestamp() - q.completed_retention_us * interval '1 microsecond'
{{- else -}}
FROM queuebox.completed m
        WHERE m.queue_id = q.queue_id AND m.finish_time > '-infinity'
          AND m.finish_time <= statement_timestamp() - q.completed_retention_us * interval '1 microsecond'
{{- end}}

-- name: retain_search
-- Lists the queues that have expired rows of the given :kind, with the timestamp of the oldest row.
-- Only the branch for that kind runs. Takes no locks.
-- Indexes: completed_finish, dead_finish or settlement_time, once per queue.
SELECT q.queue_id, o.finish_time
FROM queuebox.queue q CROSS JOIN LATERAL (
    SELECT m.finish_time {{expired "completed"}}
    ORDER BY m.finish_time LIMIT 1
) o
WHERE :kind::text = 'completed'
UNION ALL
SELECT q.queue_id, o.finish_time
FROM queuebox.queue q CROSS JOIN LATERAL (
    SELECT m.finish_time {{expired "dead"}}
    ORDER BY m.finish_time LIMIT 1
) o
WHERE :kind::text = 'dead'
UNION ALL
SELECT q.queue_id, o.finish_time
FROM queuebox.queue q CROSS JOIN LATERAL (
    SELECT m.finish_time {{expired "cancelled"}}
    ORDER BY m.finish_time LIMIT 1
) o
WHERE :kind::text = 'cancelled'
UNION ALL
SELECT q.queue_id, o.settle_time
FROM queuebox.queue q CROSS JOIN LATERAL (
    SELECT m.settle_time {{expired "history"}}
    ORDER BY m.settle_time LIMIT 1
) o
WHERE :kind::text = 'history'

-- name: retain_completed
-- Deletes completed messages of queue :queue_id that are past retention, with their idempotency
-- keys (D6, E5). It starts at finish time :from and deletes the oldest first, up to :limit rows and
-- about :max_bytes payload bytes. Skips locked rows.
-- Returns the number deleted, whether a limit was reached, and the last finish time.
--
-- Deleting a dead message wakes the ordering key that it blocks (O7). If the key is locked, the
-- message is left for a later run.
--
-- Indexes: completed_finish, idempotency_key_pkey, ordering_key_name_key.
WITH page AS MATERIALIZED (
    SELECT o.*, sum(o.payload_bytes) OVER (ROWS UNBOUNDED PRECEDING) - o.payload_bytes < :max_bytes::bigint AS fits
    FROM queuebox.queue q CROSS JOIN LATERAL (
        SELECT m.ctid AS tid, m.position, m.finish_time, m.idempotency_key, m.payload_bytes
            {{- if eq . "dead"}}, m.ordering_key{{end}}
        {{expired .}}
          AND m.finish_time >= :from::timestamptz
        ORDER BY m.finish_time LIMIT :limit::bigint
        FOR UPDATE SKIP LOCKED
    ) o
    WHERE q.queue_id = :queue_id::bigint
),
{{- if eq . "dead"}}
blocking AS MATERIALIZED (
    SELECT p.position, k.key_id,
        (SELECT true FROM queuebox.ordering_key l WHERE l.key_id = k.key_id FOR UPDATE SKIP LOCKED) IS NULL AS busy
    FROM page p CROSS JOIN LATERAL (
        SELECT k.key_id, k.blocked_by FROM queuebox.ordering_key k
        WHERE k.queue_id = :queue_id::bigint AND k.name = p.ordering_key
        LIMIT 1
    ) k
    WHERE p.fits AND k.blocked_by = p.position
),
woken AS (
    UPDATE queuebox.ordering_key k
    SET wake_time = clock_timestamp()
    WHERE k.key_id = ANY (ARRAY(SELECT b.key_id FROM blocking b WHERE NOT b.busy))
),
{{- end}}
locked AS MATERIALIZED (
    SELECT p.* FROM page p
    {{- if eq . "dead"}} WHERE p.position <> ALL (ARRAY(SELECT b.position FROM blocking b WHERE b.busy)){{end}}
),
freed AS (
    DELETE FROM queuebox.idempotency_key d
    WHERE d.ctid = ANY (ARRAY(
        SELECT k.tid
        FROM locked l CROSS JOIN LATERAL (
            SELECT k.ctid AS tid FROM queuebox.idempotency_key k
            WHERE k.queue_id = :queue_id::bigint AND k.key = l.idempotency_key AND k.position = l.position
            FOR UPDATE SKIP LOCKED
        ) k
        WHERE l.fits AND l.idempotency_key IS NOT NULL
    ))
    RETURNING d.position
),
-- A message whose idempotency key is locked is left for a later run.
deleted AS (
    DELETE FROM {{if eq . ""}}queuebox.completed{{else}}queuebox.dead{{end}} d
    WHERE d.ctid = ANY (ARRAY(
        SELECT l.tid FROM locked l
        WHERE l.fits AND (l.idempotency_key IS NULL OR l.position IN (SELECT f.position FROM freed f)
            OR (SELECT k.position FROM queuebox.idempotency_key k
                WHERE k.queue_id = :queue_id::bigint AND k.key = l.idempotency_key) IS DISTINCT FROM l.position)
    ))
    RETURNING d.position, d.payload IS NULL AS large{{if eq . "dead"}}, d.queue_id, d.flow, d.state{{end}}
),
{{delete_large}}
SELECT (SELECT count(*) FROM deleted) AS deleted, count(*) >= :limit::bigint OR bool_and(p.fits) IS FALSE AS more,
    max(p.finish_time) FILTER (WHERE p.fits) AS last_time
    {{- if eq . "dead"}}, {{report (forgotten "deleted")}} AS reported{{end}}
FROM page p

-- name: retain_dead
-- The variant of retain_completed for dead messages.
-- Indexes: dead_finish, idempotency_key_pkey.
{{template "retain_completed" "dead"}}

-- name: retain_cancelled
-- The variant of retain_completed for cancelled messages.
-- Indexes: dead_finish, idempotency_key_pkey.
{{template "retain_completed" "cancelled"}}

-- name: retain_history
-- Deletes up to :limit expired settlement records of queue :queue_id, starting at settle time
-- :from. The locking and result are as in retain_completed.
-- Index: settlement_time.
WITH deleted AS (
    DELETE FROM queuebox.settlement d
    WHERE d.ctid = ANY (ARRAY(
        SELECT o.tid
        FROM queuebox.queue q CROSS JOIN LATERAL (
            SELECT m.ctid AS tid {{expired "history"}}
              AND m.settle_time >= :from::timestamptz
            ORDER BY m.settle_time LIMIT :limit::bigint
            FOR UPDATE SKIP LOCKED
        ) o
        WHERE q.queue_id = :queue_id::bigint
    ))
    RETURNING d.settle_time
)
SELECT count(*) AS deleted, count(*) >= :limit::bigint AS more, max(d.settle_time) AS last_time FROM deleted d
