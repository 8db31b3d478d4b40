-- Finds the ordering keys and groups that are due for the key sweep. See core.DueKeys.

-- part: is_woken
-- True if the wake time of key k has passed. The lower bound skips the index entries of earlier wake
-- times, which an old snapshot preserves. It follows a clock that is set back.
k.wake_time <= statement_timestamp()
      AND k.wake_time >= least(:from::timestamptz, statement_timestamp() - interval '1 minute')

-- name: keys_woken
-- Returns the first :limit keys whose wake time has passed, or one row without a key. Every row
-- also has the earliest such time of a batch, and the next wake time of any key or batch.
-- Indexes: ordering_key_wake, queue_changed, batch_wake.
SELECT c.*, k.key_id, k.queue_id, k.wake_time
FROM (
    SELECT statement_timestamp() AS now,
        (SELECT true FROM queuebox.queue q WHERE q.key_cursor IS NOT NULL LIMIT 1) AS has_changed_queue,
        (SELECT k.wake_time FROM queuebox.batch k WHERE {{is_woken}} ORDER BY k.wake_time LIMIT 1) AS batch_wake,
        least(
            (SELECT k.wake_time FROM queuebox.ordering_key k WHERE k.wake_time > '-infinity' AND k.wake_time > statement_timestamp()
                ORDER BY k.wake_time LIMIT 1),
            (SELECT k.wake_time FROM queuebox.batch k WHERE k.wake_time > statement_timestamp() ORDER BY k.wake_time LIMIT 1)
        ) AS next_wake
) c
LEFT JOIN (
    SELECT k.key_id, k.queue_id, k.wake_time FROM queuebox.ordering_key k
    WHERE k.wake_time > '-infinity' AND {{is_woken}}
    ORDER BY k.wake_time LIMIT :limit::bigint
) k ON true
ORDER BY k.wake_time

-- name: keys_woken_by_queue
-- Divides :limit among the queues that have such keys, and returns at least one key of each.
-- Index: ordering_key_turn, once per queue.
WITH queues AS MATERIALIZED (
    SELECT q.queue_id FROM queuebox.queue q
    WHERE (SELECT true FROM queuebox.ordering_key k WHERE k.queue_id = q.queue_id AND {{is_woken}}
        ORDER BY k.wake_time LIMIT 1)
)
SELECT k.key_id, q.queue_id
FROM queues q CROSS JOIN LATERAL (
    SELECT k.key_id FROM queuebox.ordering_key k WHERE k.queue_id = q.queue_id AND {{is_woken}}
    ORDER BY k.wake_time LIMIT greatest(1, :limit::bigint / greatest(1, (SELECT count(*) FROM queues)))
) k

-- name: keys_rest
-- Clears the wake times of the locked keys, and returns the number of those keys. The statements
-- that follow set the times that are still needed.
-- Index: ordering_key_pkey.
WITH rested AS (
    UPDATE queuebox.ordering_key k
    SET wake_time = NULL
    WHERE k.ctid = ANY (ARRAY(
        SELECT w.tid FROM unnest({{locked_key_ids}}) AS u (key_id)
        CROSS JOIN LATERAL (SELECT k.ctid AS tid, k.wake_time FROM queuebox.ordering_key k WHERE k.key_id = u.key_id LIMIT 1) w
        WHERE w.wake_time IS NOT NULL
    ))
)
SELECT cardinality({{locked_key_ids}})

-- name: keys_next_wake
-- Returns the earliest wake time of the locked keys.
-- Index: ordering_key_pkey.
SELECT min((SELECT k.wake_time FROM queuebox.ordering_key k WHERE k.key_id = u.key_id)) FROM unnest({{locked_key_ids}}) AS u (key_id)

-- name: groups_claimed
-- Returns those of the groups (:queue_ids, :names) that have a rate or are in a changed queue.
-- Indexes: queue_pkey, ordering_key_name_key.
SELECT k.key_id, u.queue_id, u.name
FROM unnest(:queue_ids::bigint[], :names::text[]) AS u (queue_id, name)
CROSS JOIN LATERAL (
    SELECT k.key_id FROM queuebox.ordering_key k
    WHERE k.queue_id = u.queue_id AND k.name = u.name COLLATE "C" AND (
        SELECT q.key_cursor IS NOT NULL OR q.group_rate > 0 OR q.group_overrides -> substr(u.name, 2) -> 'rate' IS NOT NULL
        FROM queuebox.queue q WHERE q.queue_id = u.queue_id)
    LIMIT 1
) k

-- name: queue_change_keys
-- Runs before queue_update, with its arguments, and hands the keys that the change affects to the
-- key sweep (G5, O7). It wakes the groups whose overrides change. It marks the whole queue as
-- changed if one of those is locked, if the limits of all groups change, or if dead messages stop
-- blocking. core.KeyChanges does the same for other backends.
-- Indexes: queue_name_key, ordering_key_name_key, ordering_key_pkey.
WITH change AS MATERIALIZED (
    SELECT q.queue_id, coalesce(q.group_overrides, '{}') AS before,
        coalesce(nullif(:group_overrides::text, ''), '{}')::jsonb AS after,
        q.group_in_flight <> :group_in_flight::integer OR q.group_rate <> :group_rate::double precision
            OR (q.ordering_mode = {{ordering.block_on_dead}} AND :ordering_mode::smallint <> q.ordering_mode) AS all_keys
    FROM queuebox.queue q
    WHERE q.name = :name::text AND (:version::bigint = 0 OR q.version = :version::bigint)
    FOR NO KEY UPDATE
),
overridden AS MATERIALIZED (
    SELECT (SELECT l.key_id FROM queuebox.ordering_key l WHERE l.key_id = k.key_id FOR UPDATE SKIP LOCKED) AS locked_id
    FROM change c CROSS JOIN LATERAL jsonb_object_keys(c.before || c.after) AS g (name)
    CROSS JOIN LATERAL (
        SELECT k.key_id FROM queuebox.ordering_key k
        WHERE k.queue_id = c.queue_id AND k.name = chr(29) || g.name COLLATE "C"
        LIMIT 1
    ) k
    WHERE c.before -> g.name IS DISTINCT FROM c.after -> g.name
),
woken AS (
    UPDATE queuebox.ordering_key k
    SET wake_time = clock_timestamp()
    WHERE k.key_id = ANY (ARRAY(SELECT o.locked_id FROM overridden o))
)
UPDATE queuebox.queue q
SET key_cursor = ''
WHERE q.name = :name::text
  AND (SELECT c.all_keys OR EXISTS (SELECT 1 FROM overridden o WHERE o.locked_id IS NULL) FROM change c)

-- name: queues_changed
-- Returns the queues whose settings have yet to be applied to some of their keys.
-- Index: queue_changed.
SELECT q.queue_id, q.version, q.key_cursor AS after FROM queuebox.queue q WHERE q.key_cursor IS NOT NULL

-- name: queue_keys
-- Returns up to :limit keys of queue :queue_id whose names follow :after.
-- Index: ordering_key_name_key.
SELECT k.key_id, k.queue_id, k.name, k.blocked_by IS NOT NULL AS blocked
FROM queuebox.ordering_key k
WHERE k.queue_id = :queue_id::bigint AND k.name > :after::text COLLATE "C"
ORDER BY k.name LIMIT :limit::bigint

-- name: queue_keys_advance
-- Records that the settings of :version apply to the keys up to :after, or to all if it is empty.
-- Index: queue_pkey.
UPDATE queuebox.queue q
SET key_cursor = nullif(:after::text, '')
WHERE q.queue_id = :queue_id::bigint AND q.version = :version::bigint AND q.key_cursor IS NOT NULL
