-- Locks the ordering keys ($1 queue ids, $2 names) and stores their ids in the transaction-local
-- setting queuebox.keys (see lock_keys.sql). Keys that do not exist are omitted. SweepKeys can
-- delete a key even after key_create.sql has run, so later statements must check the setting.
-- Index: ordering_key_name_key.
WITH requested AS MATERIALIZED (
    SELECT DISTINCT u.queue_id, u.name COLLATE "C" AS name
    FROM unnest($1::bigint[], $2::text[]) AS u (queue_id, name)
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
