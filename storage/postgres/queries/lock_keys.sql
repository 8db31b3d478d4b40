-- Locks the ordering keys of the live messages ($1 queue ids, $2 positions) in the global lock
-- order (D12). $3 is the lock timeout in milliseconds, or empty to keep the session's timeout.
--
-- Two transaction-local settings pass the result to later statements without a round trip:
-- queuebox.keys lists the key ids, and queuebox.blocked is true if a dead message may block any of
-- them. The messages of these keys must be read in a later statement, because this one's snapshot
-- predates any lock wait.
--
-- Indexes: message_pkey, ordering_key_pkey.
WITH bound AS MATERIALIZED (
    SELECT CASE WHEN $3::text <> '' THEN set_config('lock_timeout', $3::text, true) ELSE '' END AS lock_timeout
),
requested AS MATERIALIZED (
    SELECT DISTINCT m.key_id
    FROM (SELECT unnest($1::bigint[]) AS queue_id, unnest($2::bigint[]) AS position) u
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
    SELECT k.key_id, k.blocked_by
    FROM found f CROSS JOIN LATERAL (
        SELECT k.key_id, k.blocked_by FROM queuebox.ordering_key k WHERE k.key_id = f.key_id FOR UPDATE{{if eq . "try"}} SKIP LOCKED{{end}}
    ) k
)
SELECT set_config('queuebox.keys', coalesce((SELECT string_agg(l.key_id::text, ',') FROM locked l), ''), true),
    set_config('queuebox.blocked', coalesce((SELECT bool_or(l.blocked_by IS NOT NULL) FROM locked l), false)::text, true)
