-- Deletes dead and canceled messages that are past retention, oldest first, along with their
-- idempotency keys (D6, E5). It deletes at most $1 rows and about $2 payload bytes, and skips
-- locked rows. An advisory lock limits retention to one replica at a time.
-- Indexes: dead_finish, dead_pkey, idempotency_key_pkey.
WITH lock AS MATERIALIZED (SELECT pg_try_advisory_xact_lock(7420742074207423) AS acquired),
old AS MATERIALIZED (
    SELECT o.*
    FROM lock CROSS JOIN queuebox.queue q
    CROSS JOIN LATERAL (VALUES (4::smallint, q.dead_retention_us), (5::smallint, q.completed_retention_us)) AS kind (state, keep_us)
    CROSS JOIN LATERAL (
        SELECT d.queue_id, d.position, d.idempotency_key, d.payload_bytes
        FROM queuebox.dead d
        WHERE d.queue_id = q.queue_id AND d.state = kind.state
          AND d.finish_time <= statement_timestamp() - kind.keep_us * interval '1 microsecond'
        ORDER BY d.finish_time
        LIMIT $1::bigint
        FOR UPDATE SKIP LOCKED
    ) o
    WHERE lock.acquired AND (kind.state = 5 OR kind.keep_us > 0)
    LIMIT $1::bigint
),
capped AS MATERIALIZED (
    SELECT m.* FROM (
        SELECT o.*, row_number() OVER w AS rank, sum(o.payload_bytes) OVER w AS bytes
        FROM old o
        WINDOW w AS (ORDER BY o.queue_id, o.position ROWS UNBOUNDED PRECEDING)
    ) m
    WHERE m.rank = 1 OR m.bytes <= $2::bigint
),
-- A message whose idempotency key is locked is left for the next run.
keys AS MATERIALIZED (
    SELECT k.queue_id, k.key, k.position
    FROM capped c
    JOIN queuebox.idempotency_key k ON k.queue_id = c.queue_id AND k.key = c.idempotency_key AND k.position = c.position
    FOR UPDATE OF k SKIP LOCKED
),
deletable AS MATERIALIZED (
    SELECT c.* FROM capped c
    WHERE c.idempotency_key IS NULL
       OR EXISTS (SELECT 1 FROM keys k WHERE k.queue_id = c.queue_id AND k.position = c.position)
       OR (SELECT k.position FROM queuebox.idempotency_key k
           WHERE k.queue_id = c.queue_id AND k.key = c.idempotency_key) IS DISTINCT FROM c.position
),
freed AS (
    DELETE FROM queuebox.idempotency_key k USING keys
    WHERE k.queue_id = keys.queue_id AND k.key = keys.key
),
deleted AS (
    DELETE FROM queuebox.dead d USING deletable g
    WHERE d.queue_id = g.queue_id AND d.position = g.position
    RETURNING 1
)
SELECT clock_timestamp(), lock.acquired, (SELECT count(*) FROM deleted),
    (SELECT count(*) FROM old) >= $1::bigint OR (SELECT count(*) FROM capped) < (SELECT count(*) FROM old)
FROM lock
