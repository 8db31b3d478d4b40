-- Messages that replace the older messages of their ordering key (DB1, DB2). The caller has locked
-- the key.

-- part: is_version flow
-- True if the flow has replace_pending. A partial index has the same condition.
{{contains $flow `'"replace_pending":'`}}

-- name: replace_find
-- Returns the oldest :limit live messages of an ordering key that message :id may replace. A locking
-- scan could keep the lock of the claimed head, so replace_lock locks and rechecks them.
SELECT {{top ":limit"}} m.id
FROM queuebox.message AS m {{seek "message_key" "dirty"}}
WHERE m.key_id = :key_id AND m.key_id IS NOT NULL AND m.id < :id
  AND ({{visible_state}} = {{state.pending}} OR {{is_version "m.flow"}})
  AND (m.state = {{state.pending}} OR m.replaced = 0)
ORDER BY m.id {{limit ":limit"}}

-- name: replace_lock
-- Locks the listed live messages. Skips locked rows.
SELECT m.id, m.state, {{visible_state}} AS visible_state, m.stage, m.create_time, m.ready_time,
    CASE WHEN m.attempt > 0 OR m.claim_time IS NOT NULL THEN 1 ELSE 0 END AS delivered, {{ties}}
FROM {{list "id bigint"}}
{{join}} queuebox.message AS m {{seek "message_pk" "try_lock"}} ON m.id = j.id
{{for_update "try_lock" "m"}}

-- name: replace_find_dead
-- Returns the dead letters of an ordering key that message :id replaces. Takes no locks.
SELECT {{top ":limit"}} m.id
FROM queuebox.dead AS m {{seek "dead_key" "dirty"}}
WHERE m.queue_id = :queue_id AND m.ordering_key = :name AND m.state = {{state.dead}} AND m.id < :id
  AND {{is_version "m.flow"}}
ORDER BY m.id {{limit ":limit"}}

-- name: replace_lock_dead
-- Locks the listed messages that are still dead. Skips locked rows.
SELECT m.id, m.flow
FROM {{list "id bigint"}}
{{join}} queuebox.dead AS m {{seek "dead_pk" "try_lock"}} ON m.id = j.id
WHERE m.state = {{state.dead}}
{{for_update "try_lock" "m"}}

-- name: replace_dead
-- Cancels the listed dead letters. The caller has locked the rows.
UPDATE m
SET m.state = {{state.cancelled}}, m.dead_reason = {{reason.none}}, m.finish_time = :now, m.flow = j.flow
FROM {{list "id bigint, flow json_text"}}
{{join}} queuebox.dead AS m {{seek "dead_pk" "write"}} ON m.id = j.id

-- part: older_rows refused access
SELECT i.id, i.flow
FROM queuebox.queue AS q {{seek "queue_pk" "dirty"}}
{{join}} queuebox.incoming AS i {{seek "incoming_key" $access}}
    ON i.refused = {{$refused}} AND i.queue = q.name AND i.ordering_key = :name AND i.id < :seq
WHERE q.queue_id = :queue_id AND {{contains "i.flow" `'"replace_pending"'`}}
  AND NOT ({{contains "i.flow" `'"replaced_by":'`}})

-- name: replace_find_refused
-- Returns the versions of an ordering key before row :seq that are not replaced yet. One that waits
-- was retried, or committed, after the caller had ingested the key. A row may be repeated.
{{older_rows 1 "wait"}}
UNION ALL
{{older_rows 0 "skip"}}

-- name: replace_refused
-- Records what replaced the listed incoming rows, and makes them wait for ingestion again.
UPDATE i
SET i.refused = 0, i.refusal = NULL, i.flow = j.flow
FROM {{list "id bigint, flow json_text"}}
{{join}} queuebox.incoming AS i {{seek "incoming_pk" "write"}} ON i.id = j.id

-- name: replace_set
-- Sets the flow and ready time of replaced messages and of their replacements. The caller has
-- locked the rows.
UPDATE m
SET m.flow = j.flow, m.ready_time = j.ready_time
FROM {{list "id bigint, flow json_text, ready_time time"}}
{{join}} queuebox.message AS m {{seek "message_pk" "write"}} ON m.id = j.id

-- name: replace_running
-- Makes the listed claims end in cancellation unless they complete. A worker that was asked to stop
-- is still asked. The caller has locked the rows.
UPDATE m
SET m.replaced = CASE WHEN m.cancel_requested = 1 THEN m.replaced ELSE 1 END, m.cancel_requested = 1
FROM {{list "id bigint"}}
{{join}} queuebox.message AS m {{seek "message_pk" "write"}} ON m.id = j.id

-- name: replace_place
-- Moves each listed replacement that is now due to the place of the head that it replaced.
UPDATE m
SET m.ready_time = j.ready_time
FROM {{list "id bigint, ready_time time"}}
{{join}} queuebox.message AS m {{seek "message_pk" "write"}} ON m.id = j.id
WHERE m.stage = {{stage.ready}} OR m.waits_for = {{waits.slot}}

-- name: replace_admit
-- Gives a replacement the slot of the member that it replaced, if it waits for one.
-- Index: primary key.
UPDATE queuebox.message {{hint "write"}}
SET stage = {{stage.ready}}, waits_for = {{waits.nothing}}
WHERE id = :id AND waits_for = {{waits.slot}}

-- name: replace_unfinished
-- Returns what replace_later has recorded for each listed key.
SELECT k.key_id, k.name, k.replacing
FROM {{list "key_id bigint"}}
{{join}} queuebox.ordering_key AS k {{seek "ordering_key_pk" "held"}} ON k.key_id = j.key_id
WHERE k.replacing IS NOT NULL

-- name: replace_later
-- Records which message has yet to replace older messages of each listed key. NULL means none.
UPDATE k
SET k.replacing = j.flow, k.wake_time = CASE WHEN j.wakes = 1 THEN {{now}} ELSE k.wake_time END
FROM {{list "key_id bigint, flow json_text, wakes int"}}
{{join}} queuebox.ordering_key AS k {{seek "ordering_key_pk" "write"}} ON k.key_id = j.key_id
