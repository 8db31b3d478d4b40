-- Like retain_settlement.sql, for queue $2 in the hourly partition from $3 to $4. The caller has
-- checked that the whole hour is past the queue's retention.
-- Index: settlement_position.
WITH lock AS MATERIALIZED (SELECT pg_try_advisory_xact_lock(7420742074207423) AS acquired),
old AS MATERIALIZED (
    SELECT s.queue_id, s.position, s.token
    FROM queuebox.settlement s
    WHERE s.queue_id = $2::integer AND s.settle_time >= $3::timestamptz AND s.settle_time < $4::timestamptz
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
