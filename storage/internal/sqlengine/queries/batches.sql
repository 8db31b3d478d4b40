-- The records of batches, and their callbacks. A callback is parked, with the name of its batch in
-- after_batch, until it is released. The index message_group finds it by that name.

-- part: batch_columns
-- The columns of record b, in the order that sqlengine scans them.
b.queue_id, b.batch_key, b.create_time, b.unfinished_count, b.completed_count, b.dead_count, b.cancelled_count,
    b.callback_count, b.strict_count, b.hold_count, b.released, b.cancelled, b.accepted, b.wake_time, b.queues

-- part: listed_batches access
SELECT {{batch_columns}}
FROM {{list "queue_id bigint, name name"}}
{{join}} queuebox.batch AS b {{seek "batch_pk" $access}} ON b.queue_id = j.queue_id AND b.batch_key = {{as_name "j.name"}}

-- name: batch_read
-- Returns the listed records that exist. Leaves no rows locked. It sees the change of a transaction
-- whose incoming rows an earlier read has skipped.
{{listed_batches "wait"}}

-- name: batch_lock
-- Locks and returns the listed records that exist. The list must be sorted.
{{listed_batches "lock"}}
{{for_update "lock" "b"}}

-- name: batch_add
-- Inserts empty records for the listed batches. It violates the unique index if
-- another transaction has created one of them.
INSERT INTO queuebox.batch (queue_id, batch_key, create_time)
SELECT j.queue_id, {{as_name "j.name"}}, {{now}}
FROM {{list "queue_id bigint, name name"}}

-- name: batch_save
-- Stores the listed records. The caller has locked them.
UPDATE b
SET b.unfinished_count = j.unfinished_count, b.completed_count = j.completed_count, b.dead_count = j.dead_count,
    b.cancelled_count = j.cancelled_count, b.callback_count = j.callback_count, b.strict_count = j.strict_count,
    b.hold_count = j.hold_count, b.released = j.released, b.cancelled = j.cancelled, b.accepted = j.accepted,
    b.wake_time = j.wake_time, b.queues = j.queues
FROM {{list (print "queue_id bigint, name name, unfinished_count bigint, completed_count bigint, dead_count bigint, "
    "cancelled_count bigint, callback_count bigint, strict_count bigint, hold_count bigint, "
    "released int, cancelled int, accepted int, wake_time time, queues json_text")}}
{{join}} queuebox.batch AS b {{seek "batch_pk" "write"}} ON b.queue_id = j.queue_id AND b.batch_key = {{as_name "j.name"}}

-- name: batch_delete
-- Deletes a record. The caller has locked it.
-- Index: primary key (in SQLite, batch_name).
DELETE FROM queuebox.batch {{hint "write"}} WHERE queue_id = :queue_id AND batch_key = :name

-- part: count_members condition
SELECT COUNT(*) AS n
FROM (
    SELECT {{top ":limit"}} i.id
    FROM queuebox.queue AS q {{seek "queue_pk" "dirty"}}
    {{join}} queuebox.incoming AS i {{seek "incoming_batch" "skip"}} ON i.batch_queue = q.name AND i.batch_key = :name
    WHERE q.queue_id = :queue_id{{with $condition}} AND {{.}}{{end}}
    ORDER BY i.id {{limit ":limit"}}
) AS s

-- name: batch_incoming
-- Counts up to :limit committed members of a batch in the incoming table, waiting or refused. A
-- replica deletes such a row only with the batch locked, and no other write changes its entry in the
-- index. The holder of that lock therefore skips only rows that are not yet committed.
{{count_members ""}}

-- name: batch_incoming_inherited
-- Like batch_incoming, for a released batch. Only a row that has inherited it can still join it.
{{count_members inherits_batch}}

-- part: inherits_batch
-- True if row i of the incoming table has inherited its batch.
{{has_inherited_batch "i.flow"}}

-- part: has_inherited_batch flow
{{contains $flow `'"batch_inherited":true'`}}

-- name: batch_incoming_by_name
-- Like batch_incoming, for a home queue that need not exist.
SELECT COUNT(*) AS n
FROM (
    SELECT {{top ":limit"}} i.id
    FROM queuebox.incoming AS i {{seek "incoming_batch" "skip"}}
    WHERE i.batch_queue = :queue AND i.batch_key = :name
    ORDER BY i.id {{limit ":limit"}}
) AS s

-- name: batches_woken
-- Returns the first :limit batches with a wake time up to :now.
SELECT {{top ":limit"}} b.queue_id, b.batch_key
FROM queuebox.batch AS b {{scan "batch_wake" "dirty"}}
WHERE b.wake_time <= :now
ORDER BY b.wake_time {{limit ":limit"}}

-- name: batches_next_wake
-- Returns the earliest wake time of a batch.
SELECT {{top 1}} b.wake_time
FROM queuebox.batch AS b {{scan "batch_wake" "dirty"}}
WHERE b.wake_time IS NOT NULL
ORDER BY b.wake_time {{limit 1}}

-- name: callback_find
-- Returns up to :limit waiting callbacks of a batch. Those that require success are included only if
-- :strict is 1. Takes no locks.
SELECT {{top ":limit"}} m.id
{{named_members waits.batch}}
  AND (:strict = 1 OR NOT ({{contains "m.flow" `'"require_success":'`}}))
ORDER BY m.wait_rank, m.wait_time, m.id {{limit ":limit"}}

-- name: callback_lock
-- Locks the listed callbacks that still wait. Skips locked rows.
SELECT m.id, {{ties}}
FROM {{list "id bigint"}}
{{join}} queuebox.message AS m {{seek "message_pk" "try_lock"}} ON m.id = j.id
WHERE m.waits_for = {{waits.batch}}
{{for_update "try_lock" "m"}}

-- name: callback_release
-- Detaches the listed callbacks from their batches and stores their outcomes. key_promote then makes
-- them claimable. The caller has locked the rows.
UPDATE m
SET m.flow = j.flow, m.after_batch = NULL
FROM {{list "id bigint, flow json_text"}}
{{join}} queuebox.message AS m {{seek "message_pk" "write"}} ON m.id = j.id

-- name: callback_wait
-- Makes the listed callbacks wait for their batches again. This transaction has just redriven them.
UPDATE m
SET m.flow = j.flow, m.after_batch = {{as_name "j.name"}}
FROM {{list "id bigint, flow json_text, name name"}}
{{join}} queuebox.message AS m {{seek "message_pk" "write"}} ON m.id = j.id
