-- Locks the ordering keys of a completion with follow-ups, in the global lock order (D12): the key
-- of the message ($1 queue id, $2 position), if any, and the keys of the follow-ups ($3 queue ids,
-- $4 key names). key_create.sql has created any missing keys. Sets queuebox.keys and
-- queuebox.blocked as key_create_and_lock.sql does, with the key of the completed message last.
-- Indexes: message_pkey, ordering_key_pkey, ordering_key_name_key.
WITH found AS MATERIALIZED (
    SELECT k.key_id, k.queue_id, k.name, NULL::integer AS ord
    FROM (
        SELECT m.key_id FROM queuebox.message m
        WHERE m.queue_id = $1::bigint AND m.position = $2::bigint AND m.key_id IS NOT NULL
        LIMIT 1
    ) m CROSS JOIN LATERAL (
        SELECT k.key_id, k.queue_id, k.name FROM queuebox.ordering_key k WHERE k.key_id = m.key_id LIMIT 1
    ) k
    UNION ALL
    SELECT k.key_id, u.queue_id, u.name COLLATE "C", u.ord
    FROM (
        SELECT unnest($3::bigint[]) AS queue_id, unnest($4::text[]) AS name, generate_subscripts($4::text[], 1) AS ord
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
SELECT set_config('queuebox.keys', coalesce((SELECT string_agg(coalesce(l.key_id, 0)::text, ',' ORDER BY l.ord NULLS LAST) FROM locked l), ''), true),
    set_config('queuebox.blocked', coalesce((SELECT bool_or(l.blocked_by IS NOT NULL) FROM locked l), false)::text, true)
