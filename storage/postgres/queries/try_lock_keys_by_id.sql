-- Locks the ordering keys with ids $1, skipping locked ones, and stores the ids it locked in the
-- transaction-local setting queuebox.keys (see lock_keys.sql).
-- Index: ordering_key_pkey.
WITH found AS MATERIALIZED (
    SELECT k.key_id, k.queue_id, k.name
    FROM (SELECT DISTINCT u.key_id FROM unnest($1::bigint[]) AS u (key_id)) u
    CROSS JOIN LATERAL (
        SELECT k.key_id, k.queue_id, k.name FROM queuebox.ordering_key k WHERE k.key_id = u.key_id LIMIT 1
    ) k
    ORDER BY k.queue_id, k.name
),
locked AS MATERIALIZED (
    SELECT k.key_id
    FROM found f CROSS JOIN LATERAL (
        SELECT k.key_id FROM queuebox.ordering_key k WHERE k.key_id = f.key_id FOR UPDATE SKIP LOCKED
    ) k
)
SELECT set_config('queuebox.keys', coalesce((SELECT string_agg(l.key_id::text, ',') FROM locked l), ''), true)
