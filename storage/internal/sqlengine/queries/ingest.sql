-- Messages that client transactions have enqueued (E12).

-- name: ingest_first
-- Returns the lowest id at or after :from in the incoming table, ignoring refused rows. Later
-- scans of the table can start at that id. Fails at once if that row is locked or uncommitted.
SELECT {{top 1}} i.id FROM queuebox.incoming AS i {{scan "incoming_pk" "lock_nowait"}}
WHERE i.id >= :from AND i.refused = 0
ORDER BY i.id {{limit 1}}
{{for_update "lock_nowait"}}

-- part: incoming_columns
-- The columns of incoming row i that listIncoming reads.
i.id, i.queue, {{id_of_queue "i.queue"}} AS queue_id,
    i.idempotency_key, i.ordering_key, i.group_key, i.batch_queue, i.batch_key,
    CASE WHEN i.batch_key IS NULL THEN 0 ELSE {{id_of_queue "i.batch_queue"}} END AS batch_queue_id,
    i.flow, i.payload_bytes, i.create_time, i.refusal

-- part: id_of_queue name
-- The id of the named queue, or 0.
{{if_null}}((SELECT q.queue_id FROM queuebox.queue AS q {{seek "queue_name" "snapshot"}} WHERE q.name = {{$name}}), 0)

-- part: rows_of_keys access
-- The waiting rows i of the listed ordering keys.
{{list "queue name, name name"}}
{{join}} queuebox.incoming AS i {{seek "incoming_key" $access}}
    ON i.refused = 0 AND i.queue = {{as_name "j.queue"}} AND i.ordering_key = {{as_name "j.name"}}

-- name: ingest_scan
-- Lists up to :limit waiting rows in id order from id :from. Never waits for locks.
SELECT {{top ":limit"}} {{incoming_columns}}
FROM queuebox.incoming AS i {{scan "incoming_pk" "skip"}}
WHERE i.id >= :from AND i.refused = 0
ORDER BY i.id {{limit ":limit"}}

-- name: ingest_scan_queues
-- Lists the first :limit waiting rows of the queues after :after, by queue and then in id order.
-- Never waits for locks.
SELECT {{top ":limit"}} {{incoming_columns}}
FROM queuebox.incoming AS i {{seek "incoming_queue" "skip"}}
WHERE i.refused = 0 AND i.queue > COALESCE(:after, {{no_name}})
ORDER BY i.queue, i.id {{limit ":limit"}}

-- name: ingest_scan_keys
-- Lists the first :limit waiting rows of :queue whose ordering keys sort after :after. Never waits
-- for locks.
SELECT {{top ":limit"}} {{incoming_columns}}
FROM queuebox.incoming AS i {{seek "incoming_key" "skip"}}
WHERE i.refused = 0 AND i.queue = :queue AND i.ordering_key > COALESCE(:after, {{no_name}})
ORDER BY i.ordering_key, i.id {{limit ":limit"}}

-- name: ingest_scan_without_key
-- Lists the oldest :limit waiting rows of :queue that have no ordering key. Never waits for locks.
SELECT {{top ":limit"}} {{incoming_columns}}
FROM queuebox.incoming AS i {{seek "incoming_key" "skip"}}
WHERE i.refused = 0 AND i.queue = :queue AND i.ordering_key = {{no_name}}
ORDER BY i.id {{limit ":limit"}}

-- name: incoming_by_key
-- Lists up to :limit waiting rows of the listed ordering keys. Never waits for locks.
SELECT {{top ":limit"}} {{incoming_columns}}
FROM {{rows_of_keys "skip"}}
ORDER BY i.id {{limit ":limit"}}

-- name: incoming_key_probe
-- Returns any waiting row of the listed ordering keys. Fails at once if that row is locked or
-- uncommitted, so an empty result proves that no replica is moving a row of these keys.
SELECT {{top 1}} i.id
FROM {{rows_of_keys "lock_nowait"}}
{{limit 1}}
{{for_update "lock_nowait" "i"}}

-- name: incoming_by_queue
-- Lists up to :limit waiting or refused rows of a queue after id :after, with idempotency key :name
-- unless that is NULL. Never waits for locks.
SELECT {{top ":limit"}} {{incoming_columns}}
FROM queuebox.incoming AS i {{seek "incoming_queue" "skip"}}
WHERE i.refused = :refused AND i.queue = :queue AND i.id > :after AND (:name IS NULL OR i.idempotency_key = :name)
ORDER BY i.id {{limit ":limit"}}

-- name: incoming_count_refused
-- Counts the refused rows of up to :limit queues. Never waits for locks.
SELECT {{top ":limit"}} i.queue, COUNT(*) AS refused_rows
FROM queuebox.incoming AS i {{seek "incoming_key" "skip"}}
WHERE i.refused = 1
GROUP BY i.queue ORDER BY i.queue {{limit ":limit"}}

-- name: ingest_key_rows
-- Lists the waiting rows of the listed ordering keys up to id :last. The caller has locked the keys,
-- so no replica is moving these rows. Skipping uncommitted rows cannot reorder messages: if
-- row A was committed before row B was written and an earlier statement saw B, this one sees A.
SELECT i.id, i.queue, i.ordering_key
FROM {{rows_of_keys "skip"}}
WHERE i.id <= :last
ORDER BY i.id

-- part: incoming_times
-- The delay, available time and expire time of incoming row i.
i.delay_us, i.available_time, i.expire_time

-- name: ingest_lock
-- Locks and returns the listed waiting rows, skipping those that another replica is processing.
SELECT i.id, {{incoming_times}}, i.priority, i.max_attempts, {{content_columns "i"}}, i.payload
FROM {{list "id bigint"}}
{{join}} queuebox.incoming AS i {{seek "incoming_pk" "try_lock"}} ON i.id = j.id
WHERE i.refused = 0
{{for_update "try_lock" "i"}}

-- name: incoming_refuse
-- Marks the listed waiting rows as refused (E15).
UPDATE i
SET i.refused = 1, i.refusal = :reason
FROM {{list "id bigint"}}
{{join}} queuebox.incoming AS i {{seek "incoming_pk" "write"}} ON i.id = j.id
WHERE i.refused = 0

-- name: incoming_retry
-- Makes the listed refused rows wait again.
UPDATE i
SET i.refused = 0, i.refusal = NULL
FROM {{list "id bigint"}}
{{join}} queuebox.incoming AS i {{seek "incoming_pk" "write"}} ON i.id = j.id
WHERE i.refused = 1

-- name: ingest_reused
-- Records an error on messages that a client transaction enqueued with an idempotency key that
-- already belongs to a message with different content (E3). The same transaction moves them to the
-- dead table.
UPDATE m
SET m.reason_code = 'IDEMPOTENCY_KEY_REUSED', m.last_error = 'the idempotency key is already used by a message with different content'
FROM {{list "id bigint"}}
{{join}} queuebox.message AS m {{seek "message_pk" "write"}} ON m.id = j.id

-- name: incoming_refused_members
-- Returns up to :limit refused rows whose batch has the home queue :queue. Never waits for locks.
SELECT {{top ":limit"}} i.id
FROM queuebox.incoming AS i {{seek "incoming_batch" "skip"}}
WHERE i.batch_queue = :queue AND i.batch_key IS NOT NULL AND i.refused = 1
ORDER BY i.batch_key {{limit ":limit"}}

-- name: incoming_lock
-- Locks the listed rows that are still waiting or, if :refused is 1, still refused.
SELECT i.id
FROM {{list "id bigint"}}
{{join}} queuebox.incoming AS i {{seek "incoming_pk" "lock"}} ON i.id = j.id
WHERE i.refused = :refused
{{for_update "lock" "i"}}

-- name: incoming_delete
-- Deletes the listed rows if they are still waiting or, if :refused is 1, still refused.
DELETE i FROM {{list "id bigint"}}
{{join}} queuebox.incoming AS i {{seek "incoming_pk" "write"}} ON i.id = j.id
WHERE i.refused = :refused
