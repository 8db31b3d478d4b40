-- Creates and locks ordering keys. A transaction locks the keys before it changes their messages.

-- name: lock_keys
-- Locks the ordering keys of the live messages (:queue_ids, :positions) in the global lock order.
-- :lock_timeout is the lock timeout in milliseconds, or empty to keep the session's timeout.
--
-- Transaction-local settings pass the result to later statements without a round trip:
-- queuebox.keys lists the key ids, queuebox.firsts lists their first_position, and queuebox.blocked
-- is true if a dead message may block any of them. The messages of these keys must be read in a
-- later statement, because this one's snapshot predates any lock wait.
--
-- Indexes: message_pkey, ordering_key_pkey.
WITH bound AS MATERIALIZED (
    SELECT CASE WHEN :lock_timeout::text <> '' THEN set_config('lock_timeout', :lock_timeout::text, true)
        ELSE '' END AS lock_timeout
),
requested AS MATERIALIZED (
    SELECT DISTINCT m.key_id
    FROM (SELECT unnest(:queue_ids::bigint[]) AS queue_id, unnest(:positions::bigint[]) AS position) u
    CROSS JOIN LATERAL (
        SELECT m.key_id FROM queuebox.message m
        WHERE m.queue_id = u.queue_id AND m.position = u.position AND m.key_id IS NOT NULL
        LIMIT 1
    ) m
),
found AS MATERIALIZED (
    SELECT k.key_id, k.queue_id, k.name
    FROM requested n CROSS JOIN LATERAL (
        SELECT k.key_id, k.queue_id, k.name FROM queuebox.ordering_key k WHERE k.key_id = n.key_id LIMIT 1
    ) k
    WHERE (SELECT b.lock_timeout FROM bound b) IS NOT NULL
    ORDER BY k.queue_id, k.name
),
locked AS MATERIALIZED (
    SELECT k.key_id, k.blocked_by, k.first_position
    FROM found f CROSS JOIN LATERAL (
        SELECT k.key_id, k.blocked_by, k.first_position FROM queuebox.ordering_key k
        WHERE k.key_id = f.key_id FOR UPDATE{{if eq . "try"}} SKIP LOCKED{{end}}
    ) k
)
SELECT set_config('queuebox.keys', coalesce(string_agg(l.key_id::text, ','), ''), true),
    set_config('queuebox.firsts', coalesce(string_agg(l.first_position::text, ','), ''), true),
    set_config('queuebox.blocked', coalesce(bool_or(l.blocked_by IS NOT NULL), false)::text, true)
FROM locked l

-- part: locked_key_ids
-- The ids of the ordering keys that this transaction has locked.
string_to_array(current_setting('queuebox.keys', true), ',')::bigint[]

-- name: try_lock_keys
-- Variant of lock_keys that skips ordering keys locked by other transactions.
{{template "lock_keys" "try"}}

-- name: lock_keys_by_name
-- Locks the ordering keys (:queue_ids, :names) and stores their ids in the transaction-local
-- setting queuebox.keys (see lock_keys). Keys that do not exist are omitted. SweepKeys can delete a
-- key even after key_create has run, so later statements must check the setting.
-- Index: ordering_key_name_key.
WITH requested AS MATERIALIZED (
    SELECT DISTINCT u.queue_id, u.name COLLATE "C" AS name
    FROM unnest(:queue_ids::bigint[], :names::text[]) AS u (queue_id, name)
    WHERE u.name <> ''
    ORDER BY 1, 2
),
locked AS MATERIALIZED (
    SELECT k.key_id
    FROM requested n CROSS JOIN LATERAL (
        SELECT k.key_id FROM queuebox.ordering_key k
        WHERE k.queue_id = n.queue_id AND k.name = n.name
        FOR UPDATE{{if eq . "try"}} SKIP LOCKED{{end}}
    ) k
)
SELECT set_config('queuebox.keys', coalesce((SELECT string_agg(l.key_id::text, ',') FROM locked l), ''), true)

-- name: try_lock_keys_by_name
-- Variant of lock_keys_by_name that skips ordering keys locked by other transactions.
{{template "lock_keys_by_name" "try"}}

-- name: try_lock_keys_by_id
-- Locks the ordering keys with ids :key_ids, skipping locked ones, and stores the ids it locked in
-- the transaction-local setting queuebox.keys (see lock_keys). It returns the ids that are groups
-- instead of locking them, because groups are locked last.
-- Index: ordering_key_pkey.
WITH found AS MATERIALIZED (
    SELECT k.key_id, k.queue_id, k.name
    FROM (SELECT DISTINCT u.key_id FROM unnest(:key_ids::bigint[]) AS u (key_id)) u
    CROSS JOIN LATERAL (
        SELECT k.key_id, k.queue_id, k.name FROM queuebox.ordering_key k WHERE k.key_id = u.key_id LIMIT 1
    ) k
    ORDER BY k.queue_id, k.name
),
locked AS MATERIALIZED (
    SELECT k.key_id
    FROM found f CROSS JOIN LATERAL (
        SELECT k.key_id FROM queuebox.ordering_key k WHERE k.key_id = f.key_id AND NOT {{is_group "f"}} FOR UPDATE SKIP LOCKED
    ) k
)
SELECT set_config('queuebox.keys', coalesce((SELECT string_agg(l.key_id::text, ',') FROM locked l), ''), true),
    ARRAY(SELECT f.key_id FROM found f WHERE {{is_group "f"}}) AS groups

-- name: key_create
-- Creates the missing ordering keys among (:queue_ids, :names), in lock order. Existing keys are
-- left alone, because locking them later is cheaper than an upsert. Waits for any transaction that
-- is creating the same key.
-- Index: ordering_key_name_key.
WITH requested AS MATERIALIZED (
    SELECT DISTINCT u.queue_id, u.name COLLATE "C" AS name
    FROM unnest(:queue_ids::bigint[], :names::text[]) AS u (queue_id, name)
    WHERE u.name <> ''
    ORDER BY 1, 2
)
INSERT INTO queuebox.ordering_key (queue_id, name)
SELECT n.queue_id, n.name
FROM requested n
WHERE (SELECT true FROM queuebox.ordering_key k WHERE k.queue_id = n.queue_id AND k.name = n.name) IS NULL
ORDER BY n.queue_id, n.name
ON CONFLICT (queue_id, name) DO NOTHING

-- name: key_create_and_lock
-- Creates any missing ordering keys among (:queue_ids, :names), then locks those that already
-- existed. The input must be distinct and in the global lock order: by queue, then by name
-- bytes. :lock_timeout is the lock timeout in milliseconds, or empty to keep the session's timeout.
--
-- Sets queuebox.keys and queuebox.blocked as lock_keys does, with the key ids in input order. A key
-- that was concurrently deleted or created gets no valid id. The statement that needs it then
-- fails, and the caller retries the transaction.
--
-- Indexes: ordering_key_name_key, ordering_key_pkey.
WITH bound AS MATERIALIZED (
    SELECT CASE WHEN :lock_timeout::text <> '' THEN set_config('lock_timeout', :lock_timeout::text, true)
        ELSE '' END AS lock_timeout
),
requested AS MATERIALIZED (
    SELECT u.ord, u.queue_id, u.name, k.key_id AS old,
        CASE WHEN k.key_id IS NULL THEN nextval('queuebox.ordering_key_key_id_seq') END AS new
    FROM (
        SELECT unnest(:queue_ids::bigint[]) AS queue_id, unnest(:names::text[]) AS name,
            generate_subscripts(:names::text[], 1) AS ord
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

-- name: lock_completion
-- Locks the ordering keys of a completion with follow-ups, in the global lock order: the key
-- of the message (:queue_id, :position), if any, and the keys of the follow-ups (:queue_ids,
-- :names). key_create has created any missing keys. Sets queuebox.keys and queuebox.blocked as
-- key_create_and_lock does, with the key of the completed message last.
-- Indexes: message_pkey, ordering_key_pkey, ordering_key_name_key.
WITH found AS MATERIALIZED (
    SELECT k.key_id, k.queue_id, k.name, NULL::integer AS ord
    FROM (
        SELECT m.key_id FROM queuebox.message m
        WHERE m.queue_id = :queue_id::bigint AND m.position = :position::bigint AND m.key_id IS NOT NULL
        LIMIT 1
    ) m CROSS JOIN LATERAL (
        SELECT k.key_id, k.queue_id, k.name FROM queuebox.ordering_key k WHERE k.key_id = m.key_id LIMIT 1
    ) k
    UNION ALL
    SELECT k.key_id, u.queue_id, u.name COLLATE "C", u.ord
    FROM (
        SELECT unnest(:queue_ids::bigint[]) AS queue_id, unnest(:names::text[]) AS name,
            generate_subscripts(:names::text[], 1) AS ord
    ) u
    LEFT JOIN LATERAL (
        SELECT k.key_id FROM queuebox.ordering_key k
        WHERE k.queue_id = u.queue_id AND k.name = u.name COLLATE "C"
        LIMIT 1
    ) k ON true
),
sorted AS MATERIALIZED (
    SELECT f.key_id, f.ord FROM found f ORDER BY f.queue_id, f.name
),
locked AS MATERIALIZED (
    SELECT f.ord, k.key_id, k.blocked_by
    FROM sorted f LEFT JOIN LATERAL (
        SELECT k.key_id, k.blocked_by FROM queuebox.ordering_key k WHERE k.key_id = f.key_id FOR UPDATE
    ) k ON true
)
SELECT set_config('queuebox.keys',
    coalesce((SELECT string_agg(coalesce(l.key_id, 0)::text, ',' ORDER BY l.ord NULLS LAST) FROM locked l), ''), true),
    set_config('queuebox.blocked', coalesce((SELECT bool_or(l.blocked_by IS NOT NULL) FROM locked l), false)::text, true)

-- name: block_key_deletion
-- Stops SweepKeys from deleting ordering keys until the transaction ends. The transaction can then
-- create all missing keys before it locks any; interleaving the two could deadlock.
SELECT pg_advisory_xact_lock_shared(7420742074207424)

-- name: wait_row
-- Waits up to lock_timeout for the row lock of a message; the caller releases it at once. A
-- transaction must not wait while holding an ordering key lock, so callers run this before locking
-- the key.
-- Index: message_pkey.
SELECT 1 FROM queuebox.message m WHERE m.queue_id = :queue_id::bigint AND m.position = :position::bigint FOR UPDATE
