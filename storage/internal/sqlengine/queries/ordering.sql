-- Ordering keys. Each engine supplies key_status.

-- name: key_ids
-- Returns the ids of the listed ordering keys that exist. Takes no locks.
SELECT k.key_id, k.queue_id, k.name
FROM {{list "queue_id bigint, name name"}}
{{join}} queuebox.ordering_key AS k {{seek "ordering_key_name" "dirty"}}
    ON k.queue_id = j.queue_id AND k.name = {{as_name "j.name"}}

-- name: key_names
-- Returns the queue and name of each listed ordering key, so that the caller can lock the keys in
-- sorted order and avoid deadlocks. Takes no locks.
SELECT k.key_id, k.queue_id, k.name
FROM {{list "key_id bigint"}}
{{join}} queuebox.ordering_key AS k {{seek "ordering_key_pk" "dirty"}} ON k.key_id = j.key_id

-- name: message_keys
-- Returns the ordering keys of the listed live messages. It needs no locks: a message never changes
-- its ordering key, and the caller rechecks the message after locking the key.
SELECT m.id, k.key_id, k.queue_id, k.name
FROM {{list "queue_id bigint, id bigint"}}
{{join}} queuebox.message AS m {{seek "message_pk" "dirty"}}
    ON m.id = j.id AND m.queue_id = j.queue_id
{{join}} queuebox.ordering_key AS k {{seek "ordering_key_pk" "dirty"}} ON k.key_id = m.key_id

-- name: key_lock
-- Locks the listed ordering keys, waiting if necessary, and returns those that still exist. To
-- avoid deadlocks, the list must be sorted by queue, then by name. The join preserves that
-- order.
{{lock_keys "lock"}}

-- name: key_try_lock
-- Locks the listed ordering keys and returns their ids. Unlike key_lock, it skips keys that are
-- already locked.
{{lock_keys "try_lock"}}

-- part: lock_keys access
SELECT k.key_id
FROM {{list "key_id bigint"}}
{{join}} queuebox.ordering_key AS k {{seek "ordering_key_pk" $access}} ON k.key_id = j.key_id
{{for_update $access "k"}}

-- name: key_add
-- Inserts the listed ordering keys, which the caller has sorted to avoid deadlocks. If another
-- transaction creates the same key, this statement waits and then violates the unique index
-- ordering_key_name. The caller then retries.
INSERT INTO queuebox.ordering_key (queue_id, name)
SELECT j.queue_id, {{as_name "j.name"}}
FROM {{list "queue_id bigint, name name"}}

-- name: key_heads
-- Locks the listed messages, such as the old and new heads of ordering keys. Returns each message's
-- stage, whether the message is free, meaning that it is pending or its lease has expired, the end
-- of its lease, its group and what it waits for. Skips locked rows.
SELECT m.id, m.stage,
    CASE WHEN {{unleased now}} THEN 1 ELSE 0 END AS free,
    {{now}} AS now, CASE WHEN m.state = {{state.processing}} THEN m.lease_end END AS lease_end, m.group_key, m.waits_for
FROM {{list "id bigint"}}
{{join}} queuebox.message AS m {{seek "message_pk" "try_lock"}} ON m.id = j.id
{{for_update "try_lock" "m"}}

-- name: key_park
-- Parks the listed messages, so that they stop being the heads of their ordering keys and cannot be
-- claimed. Must run before key_promote, because an ordering key can have only one head. The caller
-- has locked the rows. A parked message with no delay is stored with ready_time = create_time (see
-- key_promote). An expired claim's token is replaced, so that the claim stays lost if the clock is
-- set back (D20). A member of a group gives up its slot.
UPDATE m
SET m.ready_time = CASE WHEN m.stage = {{stage.ready}} OR m.waits_for = {{waits.slot}} THEN m.create_time ELSE m.ready_time END,
    m.stage = {{stage.parked}},
    m.token = CASE WHEN m.state = {{state.processing}} THEN {{random_token}} ELSE m.token END,
    m.waits_for = {{waits.key}}
FROM {{list "id bigint"}}
{{join}} queuebox.message AS m {{seek "message_pk" "write"}} ON m.id = j.id

-- name: key_promote
-- Makes the listed messages the heads of their ordering keys. A ready time in the past is advanced
-- to :now (O6). The caller has locked the rows. A promoted message stays delayed only if its ready
-- time is after both the current time and its create time. The second condition avoids a false
-- delay after the clock is set back (D20).
UPDATE m
SET m.stage = CASE WHEN m.ready_time > :now AND m.ready_time > m.create_time THEN {{stage.delayed}}
    ELSE {{stage.ready}} END,
    m.ready_time = CASE WHEN m.ready_time > :now AND m.ready_time > m.create_time THEN m.ready_time ELSE :now END,
    m.waits_for = {{waits.nothing}}
FROM {{list "id bigint"}}
{{join}} queuebox.message AS m {{seek "message_pk" "write"}} ON m.id = j.id

-- name: key_blocking
-- Takes a list of dead messages, as (ordering key id, position) pairs. Returns those that block
-- their ordering key because the queue uses BLOCK_ON_DEAD (O7).
SELECT j.key_id, j.position
FROM {{list "key_id bigint, position bigint"}}
{{join}} queuebox.ordering_key AS k {{seek "ordering_key_pk" "dirty"}} ON k.key_id = j.key_id
{{join}} queuebox.queue AS q {{seek "queue_pk" "dirty"}} ON q.queue_id = k.queue_id
WHERE q.ordering_mode = {{ordering.block_on_dead}}

-- name: key_block
-- Records the dead message that blocks each ordering key. If a key is already blocked, blocked_by
-- keeps the greater position. The caller has locked the keys. The wake time makes SweepKeys notice
-- if the ordering mode is being changed concurrently.
UPDATE k
SET k.blocked_by = CASE WHEN k.blocked_by > j.position THEN k.blocked_by ELSE j.position END,
    k.wake_time = {{now}}
FROM {{list "key_id bigint, position bigint"}}
{{join}} queuebox.ordering_key AS k {{seek "ordering_key_pk" "write"}} ON k.key_id = j.key_id

-- name: key_unblock
-- Records that the listed ordering keys are no longer blocked by a dead message. The caller has
-- locked the keys.
UPDATE k
SET k.blocked_by = NULL
FROM {{list "key_id bigint"}}
{{join}} queuebox.ordering_key AS k {{seek "ordering_key_pk" "write"}} ON k.key_id = j.key_id

-- name: key_page
-- Returns up to :limit ordering keys after id :after.
-- Index: primary key.
SELECT {{top ":limit"}} k.key_id, k.name
FROM queuebox.ordering_key AS k {{hint "dirty"}}
WHERE k.key_id > :after
ORDER BY k.key_id {{limit ":limit"}}

-- name: key_delete
-- Deletes unused ordering keys. The caller has locked the keys.
DELETE k
FROM {{list "key_id bigint"}}
{{join}} queuebox.ordering_key AS k {{seek "ordering_key_pk" "write"}} ON k.key_id = j.key_id
