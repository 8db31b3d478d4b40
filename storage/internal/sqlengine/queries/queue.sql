-- Creating, changing and deleting queues.

-- part: queue_columns
-- The columns of queue q, in the order that sqlengine scans them.
q.queue_id, q.name, q.version, q.create_time, q.paused, q.default_lease_us, q.min_lease_us, q.max_lease_us,
    q.max_attempts, q.retry_min_us, q.retry_max_us, q.retry_multiplier, q.retry_jitter, q.max_in_flight,
    q.max_claims_per_second, q.ordering_mode, q.completed_retention_us, q.dead_retention_us, q.max_messages,
    COALESCE(q.max_attempt_us, 0) AS max_attempt_us, q.group_max_in_flight, q.group_max_claims_per_second, q.group_overrides,
    q.owners

-- name: queue_get
-- Returns a queue by name.
-- Index: queue_name.
SELECT {{queue_columns}}
FROM queuebox.queue AS q {{hint "snapshot"}}
WHERE q.name = :name

-- name: queue_get_by_id
-- Returns a queue by id.
-- Index: primary key.
SELECT {{queue_columns}}
FROM queuebox.queue AS q {{hint "snapshot"}}
WHERE q.queue_id = :queue_id

-- name: queue_list
-- Returns the next :limit queues in byte order of their names.
-- Index: queue_name.
SELECT {{top ":limit"}} {{queue_columns}}
FROM queuebox.queue AS q {{hint "snapshot"}}
WHERE q.name > COALESCE(:after, {{no_name}})
ORDER BY q.name {{limit ":limit"}}

-- name: queue_lock
-- Locks and returns a queue by name.
-- Index: queue_name.
SELECT {{queue_columns}}
FROM queuebox.queue AS q {{hint "lock"}}
WHERE q.name = :name
{{for_update "lock"}}

-- name: queue_create_lock
-- Locks the row that serializes queue creation, so that concurrent replicas cannot exceed the
-- maximum number of queues.
-- Index: primary key.
SELECT t.id FROM queuebox.job_lock AS t {{hint "lock"}} WHERE t.id = 3
{{for_update "lock"}}

-- name: queue_count
-- Counts the queues so that CreateQueue can enforce the maximum number of queues. The caller has
-- run queue_create_lock.
-- Index: queue_name.
SELECT COUNT(*) FROM queuebox.queue AS q {{hint "snapshot"}}

-- name: queue_insert
-- Creates a queue. Its version starts at its id, so it does not match the version of an earlier
-- queue with the same name. The caller has run queue_create_lock and checked that the name is
-- unused. The unique index queue_name enforces that too.
INSERT INTO queuebox.queue (queue_id, version, name, create_time, paused, default_lease_us, min_lease_us, max_lease_us, max_attempts, retry_min_us,
    retry_max_us, retry_multiplier, retry_jitter, max_in_flight, max_claims_per_second, ordering_mode,
    completed_retention_us, dead_retention_us, max_messages, max_attempt_us,
    group_max_in_flight, group_max_claims_per_second, group_overrides, default_group, owners)
VALUES (:queue_id, :queue_id, :name, {{now}}, :paused, :default_lease_us, :min_lease_us, :max_lease_us, :max_attempts, :retry_min_us,
    :retry_max_us, :retry_multiplier, :retry_jitter, :max_in_flight, :max_claims_per_second, :ordering_mode,
    :completed_retention_us, :dead_retention_us, :max_messages, NULLIF(:max_attempt_us, 0),
    :group_max_in_flight, :group_max_claims_per_second, :group_overrides, :default_group, :owners)

-- name: guard_add
-- Creates a queue's row in queue_guard. Each enqueue locks this row, so that the queue cannot be
-- deleted until the enqueue ends (I3).
INSERT INTO queuebox.queue_guard (name, queue_id) VALUES (:name, :queue_id)

-- name: queue_update
-- Replaces the settings of a queue and increments its version. The caller has locked the row.
-- Index: primary key.
UPDATE queuebox.queue {{hint "write"}}
SET version = version + 1, paused = :paused, default_lease_us = :default_lease_us, min_lease_us = :min_lease_us,
    max_lease_us = :max_lease_us, max_attempts = :max_attempts, retry_min_us = :retry_min_us,
    retry_max_us = :retry_max_us, retry_multiplier = :retry_multiplier, retry_jitter = :retry_jitter,
    max_in_flight = :max_in_flight, max_claims_per_second = :max_claims_per_second,
    ordering_mode = :ordering_mode, completed_retention_us = :completed_retention_us,
    dead_retention_us = :dead_retention_us, max_messages = :max_messages, max_attempt_us = NULLIF(:max_attempt_us, 0),
    group_max_in_flight = :group_max_in_flight, group_max_claims_per_second = :group_max_claims_per_second,
    group_overrides = :group_overrides, default_group = :default_group, owners = :owners
WHERE queue_id = :queue_id

-- name: queue_pause
-- Pauses or resumes a queue. The version increases only if the state changes.
-- Index: primary key.
UPDATE queuebox.queue {{hint "write"}}
SET version = version + 1, paused = :paused
WHERE queue_id = :queue_id AND paused <> :paused

-- name: queue_in_use
-- Returns whether a queue has an unfinished or dead message.
SELECT EXISTS (SELECT 1 FROM queuebox.message AS m {{seek "message_queue" "snapshot"}} WHERE m.queue_id = :queue_id)
    OR EXISTS (SELECT 1 FROM queuebox.dead AS d {{seek "dead_finish" "snapshot"}}
        WHERE d.queue_id = :queue_id AND d.state = {{state.dead}}) AS in_use

-- name: guard_delete
-- Deletes a queue's row in queue_guard. This waits for the transactions that are adding messages to
-- the queue, and blocks new ones (I3).
-- Index: primary key.
DELETE FROM queuebox.queue_guard {{hint "write"}} WHERE name = :name

-- name: queue_delete
-- Deletes a queue's name and settings.
-- Index: primary key.
DELETE FROM queuebox.queue {{hint "write"}} WHERE queue_id = :queue_id

-- name: tombstone_add
-- Records a deleted queue, so that maintenance removes its rows.
INSERT INTO queuebox.deleted_queue (queue_id, delete_time) VALUES (:queue_id, {{now}})

-- name: tombstone_list
-- Lists the deleted queues, oldest first, with the database time. The table is small, so the
-- statement scans its primary key.
SELECT {{top ":limit"}} t.queue_id, t.delete_time, {{now}} AS now
    FROM queuebox.deleted_queue AS t {{hint "snapshot"}} ORDER BY t.delete_time {{limit ":limit"}}

-- name: tombstone_delete
-- Removes a queue from deleted_queue after maintenance has removed all its other rows.
-- Index: primary key.
DELETE FROM queuebox.deleted_queue {{hint "write"}} WHERE queue_id = :queue_id

-- name: clear_completed
-- Removes a batch of a deleted queue's rows from the completed table.
{{delete_batch "completed" "completed_finish" "id"}}

-- name: clear_lock_live
-- Locks the listed live messages of a deleted queue, and returns what their batches must count.
SELECT m.id, {{visible_state}} AS state, m.flow
FROM {{list "id bigint"}}
{{join}} queuebox.message AS m {{seek "message_pk" "lock"}} ON m.id = j.id
{{for_update "lock" "m"}}

-- name: clear_find_dead
-- Returns up to :limit dead or cancelled messages of a deleted queue. Takes no locks.
SELECT {{top ":limit"}} m.id
FROM queuebox.dead AS m {{scan "dead_queue" "dirty"}}
WHERE m.queue_id = :queue_id
ORDER BY m.id {{limit ":limit"}}

-- name: clear_lock_dead
-- Like clear_lock_live, for the dead table.
SELECT m.id, m.state, m.flow
FROM {{list "id bigint"}}
{{join}} queuebox.dead AS m {{seek "dead_pk" "lock"}} ON m.id = j.id
{{for_update "lock" "m"}}

-- name: clear_batches
-- Like clear_completed.
{{delete_batch "batch" "batch_pk" "queue_id, batch_key"}}

-- name: clear_history
-- Like clear_completed.
{{delete_batch "settlement" "settlement_time" "id, token"}}

-- name: clear_keys
-- Like clear_completed.
{{delete_batch "idempotency_key" "idempotency_key_pk" "queue_id, name"}}

-- name: clear_slots
-- Like clear_completed.
{{delete_batch "claim_slot" "claim_slot_pk" "queue_id, slot"}}

-- name: clear_limit
-- Removes a deleted queue's row from the claim_limit table.
-- Index: primary key.
DELETE FROM queuebox.claim_limit {{hint "write"}} WHERE queue_id = :queue_id
