-- Reading single messages.

-- name: message_live
-- Returns a live message and its settlement mark.
-- Index: primary key.
{{snapshot_read}}
SELECT {{message_columns requested_checkpoint}},
    CASE WHEN :payload = 1 THEN m.payload END AS payload, {{mark_columns}}, {{is_blocked}} AS blocked
FROM queuebox.message AS m {{hint "snapshot"}}
WHERE m.id = :id AND m.queue_id = :queue_id

-- name: message_completed
-- Returns a completed message if it is still retained.
{{snapshot_read}}
SELECT {{finished_columns null_bytes}},
    {{state.completed}} AS state, {{reason.none}} AS dead_reason, m.result, CASE
        WHEN :payload = 1 THEN m.payload END AS payload
FROM queuebox.completed AS m {{hint "snapshot"}}
INNER JOIN queuebox.queue AS q {{seek "queue_pk" "snapshot"}} ON q.queue_id = m.queue_id
WHERE m.id = :id AND m.queue_id = :queue_id
    AND {{retained_completed}}

-- name: message_dead
-- Returns a dead or cancelled message if it is still retained.
{{snapshot_read}}
SELECT {{finished_columns requested_checkpoint}},
    m.state, m.dead_reason, {{null_bytes}} AS result, CASE WHEN :payload = 1 THEN m.payload END AS payload
FROM queuebox.dead AS m {{hint "snapshot"}}
INNER JOIN queuebox.queue AS q {{seek "queue_pk" "snapshot"}} ON q.queue_id = m.queue_id
WHERE m.id = :id AND m.queue_id = :queue_id
    AND {{retained_dead}}

-- name: key_position
-- Returns the position of the message with the given idempotency key. It must wait for an ingest
-- that is committing, because incoming_by_queue may already have skipped that message's row.
-- Index: primary key.
SELECT i.position FROM queuebox.idempotency_key AS i {{hint "wait"}}
WHERE i.queue_id = :queue_id AND i.name = :name

-- name: unfinished
-- Returns the listed messages that are pending or processing in an existing queue. The read is
-- dirty, so that one open client transaction cannot delay the whole list.
SELECT m.queue_id, m.id, {{keyed}} AS keyed, m.create_time, m.state
FROM {{list "id bigint"}}
{{join}} queuebox.message AS m {{seek "message_pk" "dirty"}} ON m.id = j.id
{{join}} queuebox.queue AS q {{seek "queue_pk" "dirty"}} ON q.queue_id = m.queue_id
WHERE m.state IN ({{state.pending}}, {{state.processing}})
