-- Selects dead and canceled messages of queue $1 to redrive or purge. It scans up to $12 rows
-- after position $11, restricted to the positions $10 if any are given. It returns those that match
-- the filter, and whether each blocks its ordering key. If more rows may remain, a final row holds
-- the last position scanned. Takes no locks, so the statement that changes a message must recheck
-- it.
-- Indexes: dead_pkey, ordering_key_name_key.
WITH retention AS MATERIALIZED (
    SELECT q.completed_retention_us * interval '1 microsecond' AS completed_retention,
        q.dead_retention_us * interval '1 microsecond' AS dead_retention
    FROM queuebox.queue q WHERE q.queue_id = $1::bigint
),
page AS MATERIALIZED (
    SELECT * FROM (
        SELECT d.position, d.state, d.dead_reason, d.ordering_key, d.reason_code, d.last_error, d.worker_id,
            d.create_time, d.finish_time, d.payload_bytes
        FROM queuebox.dead d
        WHERE d.queue_id = $1::bigint AND d.position > $11::bigint AND cardinality($10::bigint[]) = 0
        ORDER BY d.position LIMIT $12::bigint
    ) by_range
    UNION ALL
    SELECT * FROM (
        SELECT d.position, d.state, d.dead_reason, d.ordering_key, d.reason_code, d.last_error, d.worker_id,
            d.create_time, d.finish_time, d.payload_bytes
        FROM (SELECT DISTINCT u.position FROM unnest($10::bigint[]) AS u (position)) u
        CROSS JOIN LATERAL (
            SELECT * FROM queuebox.dead d WHERE d.queue_id = $1::bigint AND d.position = u.position LIMIT 1
        ) d
        WHERE d.position > $11::bigint
        ORDER BY d.position LIMIT $12::bigint
    ) by_position
),
matched AS (
    SELECT a.position, a.create_time, a.payload_bytes, a.ordering_key
    FROM retention k CROSS JOIN page a
    WHERE CASE WHEN a.state = 5 THEN a.finish_time + k.completed_retention > clock_timestamp()
        ELSE k.dead_retention = interval '0' OR a.finish_time + k.dead_retention > clock_timestamp() END
      AND {{filter}}
)
SELECT m.position, m.payload_bytes, m.ordering_key, true,
    EXISTS (SELECT 1 FROM queuebox.ordering_key k
        WHERE k.queue_id = $1::bigint AND k.name = m.ordering_key AND k.blocked_by = m.position), m.create_time
FROM (SELECT * FROM matched ORDER BY matched.position) m
UNION ALL
SELECT max(p.position), 0, NULL, false, false, NULL FROM page p HAVING count(*) >= $12::bigint
