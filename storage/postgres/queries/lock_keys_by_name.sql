-- Locks the ordering keys ($1 queue ids, $2 names) and stores their ids in the transaction-local
-- setting queuebox.keys (see lock_keys.sql). A key is missing only if SweepKeys deleted it after
-- key_create.sql ran. The insert that needs it then fails, and the caller retries the transaction.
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
