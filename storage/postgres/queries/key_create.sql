-- Creates the missing ordering keys among ($1 queue ids, $2 names), in lock order. Existing keys
-- are left alone, because locking them later is cheaper than an upsert. Waits for any transaction
-- that is creating the same key.
-- Index: ordering_key_name_key.
WITH requested AS MATERIALIZED (
    SELECT DISTINCT u.queue_id, u.name COLLATE "C" AS name
    FROM unnest($1::bigint[], $2::text[]) AS u (queue_id, name)
    WHERE u.name <> ''
    ORDER BY 1, 2
)
INSERT INTO queuebox.ordering_key (queue_id, name)
SELECT n.queue_id, n.name
FROM requested n
WHERE NOT EXISTS (SELECT 1 FROM queuebox.ordering_key k WHERE k.queue_id = n.queue_id AND k.name = n.name LIMIT 1)
ORDER BY n.queue_id, n.name
ON CONFLICT (queue_id, name) DO NOTHING
