-- Finds the ordering keys and groups that are due for the key sweep. See core.DueKeys. The sweep
-- rechecks each key under its lock, and finds at its next step what a dirty read has missed.

-- name: keys_first_wake
-- Returns the database time, the earliest wake times of a key and of a batch, and whether any queue
-- is changed.
SELECT {{now}} AS now,
    (SELECT {{top 1}} k.wake_time FROM queuebox.ordering_key AS k {{scan "ordering_key_wake" "dirty"}}
        WHERE k.wake_time IS NOT NULL ORDER BY k.wake_time {{limit 1}}) AS first_wake,
    (SELECT {{top 1}} b.wake_time FROM queuebox.batch AS b {{scan "batch_wake" "dirty"}}
        WHERE b.wake_time IS NOT NULL ORDER BY b.wake_time {{limit 1}}) AS first_batch_wake,
    CASE WHEN EXISTS (SELECT 1 FROM queuebox.queue AS q {{scan "queue_changed" "dirty"}}
        WHERE q.key_cursor IS NOT NULL) THEN 1 ELSE 0 END AS has_changed_queue

-- name: keys_woken
-- Returns the first :limit keys with a wake time up to :now.
SELECT {{top ":limit"}} k.key_id, k.queue_id
FROM queuebox.ordering_key AS k {{scan "ordering_key_wake" "dirty"}}
WHERE k.wake_time <= :now
ORDER BY k.wake_time {{limit ":limit"}}

-- name: keys_next_wake
-- Returns the earliest wake time of a key after :now.
SELECT {{top 1}} k.wake_time
FROM queuebox.ordering_key AS k {{scan "ordering_key_wake" "dirty"}}
WHERE k.wake_time > :now
ORDER BY k.wake_time {{limit 1}}

-- name: queues_woken
-- Returns the queues that have a key with a wake time up to :now.
SELECT q.queue_id
FROM queuebox.queue AS q {{hint "dirty"}}
WHERE (SELECT {{top 1}} k.wake_time FROM queuebox.ordering_key AS k {{seek "ordering_key_turn" "dirty"}}
    WHERE k.queue_id = q.queue_id AND k.wake_time <= :now ORDER BY k.wake_time {{limit 1}}) <= :now

-- name: queue_keys_woken
-- Like keys_woken, for one queue.
SELECT {{top ":limit"}} k.key_id, k.queue_id
FROM queuebox.ordering_key AS k {{seek "ordering_key_turn" "dirty"}}
WHERE k.queue_id = :queue_id AND k.wake_time <= :now
ORDER BY k.wake_time {{limit ":limit"}}

-- name: key_wake
-- Sets the wake times of the listed keys. The caller has locked them.
UPDATE k
SET k.wake_time = j.wake_time
FROM {{list "key_id bigint, wake_time time"}}
{{join}} queuebox.ordering_key AS k {{seek "ordering_key_pk" "write"}} ON k.key_id = j.key_id

-- name: groups_claimed
-- Returns those of the listed groups that may have a rate or are in a changed queue.
SELECT k.key_id, k.queue_id, k.name, CASE WHEN q.key_cursor IS NULL THEN 0 ELSE 1 END AS is_changed,
    q.group_max_claims_per_second, CASE WHEN q.group_overrides IS NULL THEN 0 ELSE 1 END AS has_overrides
FROM {{list "queue_id bigint, name name"}}
{{join}} queuebox.queue AS q {{seek "queue_pk" "dirty"}} ON q.queue_id = j.queue_id
{{join}} queuebox.ordering_key AS k {{seek "ordering_key_name" "dirty"}}
    ON k.queue_id = j.queue_id AND k.name = {{as_name "j.name"}}
WHERE q.key_cursor IS NOT NULL OR q.group_max_claims_per_second > 0 OR q.group_overrides IS NOT NULL

-- name: queue_change_keys
-- Makes the key sweep examine all keys of a queue. The caller has locked the row.
-- Index: primary key.
UPDATE queuebox.queue {{hint "write"}}
SET key_cursor = {{no_name}}
WHERE queue_id = :queue_id

-- name: queues_changed
-- Returns the queues whose settings have yet to be applied to some of their keys. The version makes
-- queue_keys_advance ignore a read that overlapped a change. It must be a committed version, or the
-- sweep could apply the earlier settings and record them as the new ones.
SELECT q.queue_id, q.version, q.key_cursor
FROM queuebox.queue AS q {{scan "queue_changed" "skip"}}
WHERE q.key_cursor IS NOT NULL

-- name: queue_keys
-- Returns up to :limit keys of a queue whose names follow :after.
SELECT {{top ":limit"}} k.key_id, k.name, CASE WHEN k.blocked_by IS NULL THEN 0 ELSE 1 END AS blocked
FROM queuebox.ordering_key AS k {{scan "ordering_key_name" "dirty"}}
WHERE k.queue_id = :queue_id AND k.name > COALESCE(:after, {{no_name}})
ORDER BY k.name {{limit ":limit"}}

-- name: queue_keys_advance
-- Records that the settings of :version apply to the keys up to :after, or to all if :done is 1.
-- Index: primary key.
UPDATE queuebox.queue {{hint "write"}}
SET key_cursor = CASE WHEN :done = 1 THEN NULL ELSE :after END
WHERE queue_id = :queue_id AND version = :version
