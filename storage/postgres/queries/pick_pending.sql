-- Selects pending messages to purge or reschedule. The parameters and result are as in
-- pick_dead.sql. A claimed message is excluded even if its lease has expired.
-- Indexes: message_pkey, ordering_key_pkey.
WITH page AS MATERIALIZED (
    SELECT * FROM (
        SELECT m.position, m.state, 0::smallint AS dead_reason, m.key_id, m.reason_code, m.last_error, m.worker_id,
            m.create_time, m.payload_bytes
        FROM queuebox.message m
        WHERE m.queue_id = $1::bigint AND m.position > $11::bigint AND cardinality($10::bigint[]) = 0
        ORDER BY m.position LIMIT $12::bigint
    ) by_range
    UNION ALL
    SELECT * FROM (
        SELECT m.position, m.state, 0::smallint, m.key_id, m.reason_code, m.last_error, m.worker_id,
            m.create_time, m.payload_bytes
        FROM (SELECT DISTINCT u.position FROM unnest($10::bigint[]) AS u (position)) u
        CROSS JOIN LATERAL (
            SELECT * FROM queuebox.message m WHERE m.queue_id = $1::bigint AND m.position = u.position LIMIT 1
        ) m
        WHERE m.position > $11::bigint
        ORDER BY m.position LIMIT $12::bigint
    ) by_position
),
matched AS (
    SELECT a.position, a.create_time, a.payload_bytes, a.ordering_key
    FROM (
        SELECT p.*, (SELECT k.name FROM queuebox.ordering_key k WHERE k.key_id = p.key_id) AS ordering_key
        FROM page p WHERE p.state = 0
    ) a
    WHERE {{filter}}
)
SELECT m.position, m.payload_bytes, m.ordering_key, true, false, m.create_time
FROM (SELECT * FROM matched ORDER BY matched.position) m
UNION ALL
SELECT max(p.position), 0, NULL, false, false, NULL FROM page p HAVING count(*) >= $12::bigint
