-- Deletes up to $1 expired rows of settlement history from the default partition. History is kept
-- as long as completed messages, but at least ten minutes (S5).
-- Indexes: settlement_default_time, settlement_position.
WITH lock AS MATERIALIZED (SELECT pg_try_advisory_xact_lock(7420742074207423) AS acquired),
old AS MATERIALIZED (
    SELECT o.*
    FROM lock CROSS JOIN queuebox.queue q
    CROSS JOIN LATERAL (
        SELECT s.queue_id, s.position, s.token
        FROM queuebox.settlement_default s
        WHERE s.queue_id = q.queue_id
          AND s.settle_time <= statement_timestamp() - greatest(q.completed_retention_us, 600000000) * interval '1 microsecond'
        ORDER BY s.settle_time
        LIMIT $1::bigint
        FOR UPDATE SKIP LOCKED
    ) o
    WHERE lock.acquired
    LIMIT $1::bigint
),
deleted AS (
    DELETE FROM queuebox.settlement_default s USING old g
    WHERE s.queue_id = g.queue_id AND s.position = g.position AND s.token = g.token
    RETURNING 1
)
SELECT clock_timestamp(), lock.acquired, (SELECT count(*) FROM deleted),
    (SELECT count(*) FROM old) >= $1::bigint
FROM lock
