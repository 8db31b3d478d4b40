-- Messages that replace the pending messages of their ordering key (DB1, DB2). The caller has
-- locked the key.

-- name: replace_find
-- Returns the oldest :limit pending messages of an ordering key that precede message :id. A locking
-- scan could keep the lock of the claimed head, so replace_lock locks and rechecks them.
SELECT {{top ":limit"}} m.id
FROM queuebox.message AS m {{seek "message_key" "dirty"}}
WHERE m.key_id = :key_id AND m.key_id IS NOT NULL AND m.id < :id AND m.state = {{state.pending}}
ORDER BY m.id {{limit ":limit"}}

-- name: replace_lock
-- Locks the listed messages that are still pending. Skips locked rows.
SELECT m.id, m.key_id, m.flow, m.create_time, m.ready_time, CASE WHEN m.stage = {{stage.ready}} THEN 1 ELSE 0 END AS ready
FROM {{list "id bigint"}}
{{join}} queuebox.message AS m {{seek "message_pk" "try_lock"}} ON m.id = j.id
WHERE m.state = {{state.pending}}
{{for_update "try_lock" "m"}}

-- name: replace_set
-- Sets the flow and ready time of replaced messages and of their replacements. The caller has
-- locked the rows.
UPDATE m
SET m.flow = {{as_text "j.flow"}}, m.ready_time = j.ready_time
FROM {{list "id bigint, flow long_text, ready_time time"}}
{{join}} queuebox.message AS m {{seek "message_pk" "write"}} ON m.id = j.id

-- name: replace_place
-- Moves each listed replacement that has become ready to the place of the head that it replaced.
UPDATE m
SET m.ready_time = j.ready_time
FROM {{list "id bigint, ready_time time"}}
{{join}} queuebox.message AS m {{seek "message_pk" "write"}} ON m.id = j.id
WHERE m.stage = {{stage.ready}}
