-- Creates any missing ordering keys among ($1 queue ids, $2 names), then locks those that already
-- existed. The input must be distinct and in the global lock order (D12): by queue, then by name
-- bytes. $3 is the lock timeout in milliseconds, or empty to keep the session's timeout.
--
-- Sets queuebox.keys and queuebox.blocked as lock_keys.sql does, with the key ids in input order. A
-- key that was concurrently deleted or created gets no valid id. The statement that needs it then
-- fails, and the caller retries the transaction.
--
-- Indexes: ordering_key_name_key, ordering_key_pkey.
WITH bound AS MATERIALIZED (
    SELECT CASE WHEN $3::text <> '' THEN set_config('lock_timeout', $3::text, true) ELSE '' END AS lock_timeout
),
requested AS MATERIALIZED (
    SELECT u.ord, u.queue_id, u.name, k.key_id AS old,
        CASE WHEN k.key_id IS NULL THEN nextval('queuebox.ordering_key_key_id_seq') END AS new
    FROM (
        SELECT unnest($1::bigint[]) AS queue_id, unnest($2::text[]) AS name, generate_subscripts($2::text[], 1) AS ord
    ) u
    LEFT JOIN LATERAL (
        SELECT k.key_id FROM queuebox.ordering_key k
        WHERE k.queue_id = u.queue_id AND k.name = u.name COLLATE "C"
        LIMIT 1
    ) k ON true
    WHERE (SELECT b.lock_timeout FROM bound b) IS NOT NULL
),
created AS (
    INSERT INTO queuebox.ordering_key (key_id, queue_id, name) OVERRIDING SYSTEM VALUE
    SELECT n.new, n.queue_id, n.name FROM requested n WHERE n.new IS NOT NULL ORDER BY n.ord
    ON CONFLICT (queue_id, name) DO NOTHING
    RETURNING 1
),
locked AS MATERIALIZED (
    SELECT n.ord, coalesce(k.key_id, n.new) AS key_id, k.blocked_by
    FROM requested n LEFT JOIN LATERAL (
        SELECT k.key_id, k.blocked_by FROM queuebox.ordering_key k
        WHERE k.key_id = n.old AND (SELECT count(*) FROM created) >= 0
        FOR UPDATE
    ) k ON true
),
-- If another transaction created one of the ordering keys first, report no keys so that the caller
-- retries.
taken AS (
    SELECT CASE WHEN (SELECT count(*) FROM created) = (SELECT count(*) FROM requested n WHERE n.new IS NOT NULL)
        THEN string_agg(coalesce(l.key_id, 0)::text, ',' ORDER BY l.ord) ELSE '' END AS keys,
        coalesce(bool_or(l.blocked_by IS NOT NULL), false) AS blocked
    FROM locked l
)
SELECT set_config('queuebox.keys', coalesce(t.keys, ''), true), set_config('queuebox.blocked', t.blocked::text, true)
FROM taken t
