-- Deletes up to $1 rows of settlement history of queue $2 from the hourly partition that spans $3
-- to $4. The caller has checked that the whole partition is older than the queue's retention
-- period.
-- Index: settlement_position.
WITH lock AS MATERIALIZED (SELECT pg_try_advisory_xact_lock(7420742074207423) AS acquired),
old AS MATERIALIZED (
    SELECT s.queue_id, s.position, s.token
    FROM queuebox.settlement s
    WHERE s.queue_id = $2::bigint AND s.settle_time >= $3::timestamptz AND s.settle_time < $4::timestamptz
      AND (SELECT acquired FROM lock)
    LIMIT $1::bigint
    FOR UPDATE OF s SKIP LOCKED
),
deleted AS (
    DELETE FROM queuebox.settlement s USING old g
    WHERE s.queue_id = g.queue_id AND s.position = g.position AND s.token = g.token
      AND s.settle_time >= $3::timestamptz AND s.settle_time < $4::timestamptz
    RETURNING 1
)
SELECT clock_timestamp(), lock.acquired, (SELECT count(*) FROM deleted),
    (SELECT count(*) FROM old) >= $1::bigint
FROM lock
