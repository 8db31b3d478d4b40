-- Selects completed messages to purge. The parameters and result are as in pick_dead.sql.
-- Index: completed_pkey.
WITH retention AS MATERIALIZED (
    SELECT q.completed_retention_us * interval '1 microsecond' AS completed_retention
    FROM queuebox.queue q WHERE q.queue_id = $1::bigint
),
page AS MATERIALIZED (
    SELECT * FROM (
        SELECT c.position, 2::smallint AS state, 0::smallint AS dead_reason, c.ordering_key, c.reason_code, c.last_error, c.worker_id,
            c.create_time, c.finish_time, c.payload_bytes
        FROM queuebox.completed c
        WHERE c.queue_id = $1::bigint AND c.position > $11::bigint AND cardinality($10::bigint[]) = 0
        ORDER BY c.position LIMIT $12::bigint
    ) by_range
    UNION ALL
    SELECT * FROM (
        SELECT c.position, 2::smallint, 0::smallint, c.ordering_key, c.reason_code, c.last_error, c.worker_id,
            c.create_time, c.finish_time, c.payload_bytes
        FROM (SELECT DISTINCT u.position FROM unnest($10::bigint[]) AS u (position)) u
        CROSS JOIN LATERAL (
            SELECT * FROM queuebox.completed c WHERE c.queue_id = $1::bigint AND c.position = u.position LIMIT 1
        ) c
        WHERE c.position > $11::bigint
        ORDER BY c.position LIMIT $12::bigint
    ) by_position
),
matched AS (
    SELECT a.position, a.create_time, a.payload_bytes, a.ordering_key
    FROM retention k CROSS JOIN page a
    WHERE a.finish_time + k.completed_retention > clock_timestamp()
      AND {{filter}}
)
SELECT m.position, m.payload_bytes, m.ordering_key, true, false, m.create_time
FROM (SELECT * FROM matched ORDER BY matched.position) m
UNION ALL
SELECT max(p.position), 0, NULL, false, false, NULL FROM page p HAVING count(*) >= $12::bigint
