-- Scans up to $2 ordering keys in the id ranges [$1, $4) without locks and returns those that need
-- maintenance. The caller rechecks each key under its lock. A key needs maintenance if:
--   - no message uses it;
--   - its blocking message is gone, or the queue no longer blocks on dead messages;
--   - it has no head, or its head is unleased and an earlier message is parked.
--
-- An unused key is kept if xmin or xmax shows that transaction $3 or a later one created or locked
-- it. Frozen and invalid transaction ids count as old. However, an unused key is always returned if
-- checking it took $5 microseconds or more. A long-running transaction has then preserved many
-- obsolete index entries for it, and re-creating the key with a new id avoids them.
--
-- If the scan takes $6 microseconds or more, the result also lists the id of every key scanned, so
-- that later scans can skip the gaps between them.
--
-- Indexes: ordering_key_pkey, message_head, message_parked, message_pkey, queue_pkey, dead_pkey.
WITH page AS MATERIALIZED (
    SELECT k.key_id, k.queue_id, k.blocked_by,
        age(k.xmin) BETWEEN 0 AND n.since OR age(k.xmax) BETWEEN 0 AND n.since AS used
    FROM (
        SELECT pg_snapshot_xmax(pg_current_snapshot())::text::bigint - $3::bigint AS since
    ) n
    CROSS JOIN unnest($1::bigint[], $4::bigint[]) AS s (from_key, to_key)
    CROSS JOIN LATERAL (
        SELECT k.key_id, k.queue_id, k.blocked_by, k.xmin, k.xmax
        FROM queuebox.ordering_key k
        WHERE k.key_id >= s.from_key AND k.key_id < s.to_key
        ORDER BY k.key_id
        LIMIT $2::bigint
    ) k
    LIMIT $2::bigint
),
seen AS MATERIALIZED (
    SELECT p.key_id, p.queue_id, p.blocked_by, p.used, clock_timestamp() AS began,
        (SELECT m.position FROM queuebox.message m WHERE m.key_id = p.key_id AND m.stage < 2 LIMIT 1) AS head,
        (SELECT m.position FROM queuebox.message m WHERE m.key_id = p.key_id AND m.stage = 2
            ORDER BY m.position LIMIT 1) AS next,
        CASE WHEN p.blocked_by IS NULL THEN false ELSE coalesce(
            (SELECT q.ordering_mode = 2 FROM queuebox.queue q WHERE q.queue_id = p.queue_id)
            AND (SELECT d.state = 4 FROM queuebox.dead d WHERE d.queue_id = p.queue_id AND d.position = p.blocked_by),
            false) END AS blocked,
        clock_timestamp() AS ended
    FROM page p
),
work AS MATERIALIZED (
    SELECT s.key_id, s.head IS NULL AND s.next IS NULL AND NOT s.blocked AS idle
    FROM seen s
    WHERE (s.blocked_by IS NOT NULL AND NOT s.blocked)
       OR (s.head IS NULL AND s.next IS NULL AND NOT s.blocked
            AND (NOT s.used OR s.ended - s.began >= $5::bigint * interval '1 microsecond'))
       OR (s.next IS NOT NULL AND (NOT s.blocked OR s.next < s.blocked_by) AND CASE
            WHEN s.head IS NULL THEN true
            WHEN s.next > s.head THEN false
            ELSE (SELECT m.state = 0 OR (m.state = 1 AND m.lease_end <= clock_timestamp())
                FROM queuebox.message m WHERE m.queue_id = s.queue_id AND m.position = s.head) END)
)
SELECT clock_timestamp(), (SELECT array_agg(DISTINCT p.queue_id) FROM page p), resume.key_id, work.key_id, work.idle,
    pg_snapshot_xmax(pg_current_snapshot())::text::bigint, scanned.newest, scanned.us,
    CASE WHEN scanned.us >= $6::bigint THEN (SELECT array_agg(p.key_id ORDER BY p.key_id) FROM page p) END
FROM (
    -- The highest key id scanned, and the duration of the scan in microseconds.
    SELECT max(p.key_id) AS newest, (extract(epoch FROM clock_timestamp() - statement_timestamp()) * 1000000)::bigint AS us
    FROM page p
) scanned
LEFT JOIN LATERAL (
    SELECT p.key_id FROM page p WHERE (SELECT count(*) FROM page) >= $2::bigint ORDER BY p.key_id DESC LIMIT 1
) resume ON true
LEFT JOIN work ON true
ORDER BY work.key_id
