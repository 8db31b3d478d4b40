-- Creates, changes and deletes queues.

-- part: queue_columns
-- The columns that scanQueue reads.
q.queue_id, q.name, q.version, q.create_time, q.paused, q.default_lease_us, q.min_lease_us, q.max_lease_us,
    q.max_attempts, q.retry_min_us, q.retry_max_us, q.retry_multiplier, q.retry_jitter, q.max_in_flight,
    q.max_claims_per_second, q.ordering_mode, q.completed_retention_us, q.dead_retention_us, q.max_messages,
    coalesce(q.max_attempt_us, 0), q.group_in_flight, q.group_rate, coalesce(q.group_overrides::text, '')

-- name: queue_get
-- Returns a queue by name.
-- Index: queue_name_key.
SELECT {{queue_columns}}
FROM queuebox.queue q WHERE q.name = $1::text

-- name: queue_get_by_id
-- Returns a queue by id.
-- Index: queue_pkey.
SELECT {{queue_columns}}
FROM queuebox.queue q WHERE q.queue_id = $1::bigint

-- name: queue_list
-- Returns up to $2 queues whose names follow $1, in byte order of their names.
-- Index: queue_name_key.
SELECT {{queue_columns}}
FROM queuebox.queue q WHERE q.name > $1::text ORDER BY q.name LIMIT $2::bigint

-- name: queue_lock
-- Takes the advisory lock that serializes queue creation, so that the limit on the number of queues
-- is exact.
SELECT pg_advisory_xact_lock(7420742074207421)

-- name: queue_create
-- Creates the queue named $1. Returns no row if the name exists or there are already $2 queues (0
-- means no limit). The version starts at the id, so it does not match the version of an earlier
-- queue with the same name (I1).
-- Index: queue_name_key.
INSERT INTO queuebox.queue AS q (name, create_time, paused, default_lease_us, min_lease_us, max_lease_us, max_attempts,
    retry_min_us, retry_max_us, retry_multiplier, retry_jitter, max_in_flight, max_claims_per_second,
    ordering_mode, completed_retention_us, dead_retention_us, max_messages, max_attempt_us,
    group_in_flight, group_rate, group_overrides, queue_id, version)
SELECT $1::text, clock_timestamp(), $3::boolean, $4::bigint, $5::bigint, $6::bigint, $7::integer,
    $8::bigint, $9::bigint, $10::double precision, $11::double precision, $12::integer, $13::double precision,
    $14::smallint, $15::bigint, $16::bigint, $17::bigint, nullif($18::bigint, 0),
    $19::integer, $20::double precision, nullif($21::text, '')::jsonb, $22::bigint, $22
WHERE $2::bigint = 0 OR (SELECT count(*) FROM queuebox.queue) < $2::bigint
ON CONFLICT (name) DO NOTHING
RETURNING {{queue_columns}}

-- name: queue_update
-- Replaces the settings of the queue named $1 if its version is $2 (0 matches any version).
-- Index: queue_name_key.
UPDATE queuebox.queue q
SET version = q.version + 1, paused = $3::boolean, default_lease_us = $4::bigint, min_lease_us = $5::bigint,
    max_lease_us = $6::bigint, max_attempts = $7::integer, retry_min_us = $8::bigint, retry_max_us = $9::bigint,
    retry_multiplier = $10::double precision, retry_jitter = $11::double precision, max_in_flight = $12::integer,
    max_claims_per_second = $13::double precision, ordering_mode = $14::smallint,
    completed_retention_us = $15::bigint, dead_retention_us = $16::bigint, max_messages = $17::bigint,
    max_attempt_us = nullif($18::bigint, 0), group_in_flight = $19::integer, group_rate = $20::double precision,
    group_overrides = nullif($21::text, '')::jsonb
WHERE q.name = $1::text AND ($2::bigint = 0 OR q.version = $2::bigint)
RETURNING {{queue_columns}}

-- name: queue_pause
-- Pauses or resumes a queue. The version increases only if the state changes.
-- Index: queue_name_key.
UPDATE queuebox.queue q
SET paused = $2::boolean, version = q.version + CASE WHEN q.paused = $2::boolean THEN 0 ELSE 1 END
WHERE q.name = $1::text
RETURNING {{queue_columns}}

-- name: queue_delete_lock
-- Waits for the replicas' transactions that are adding messages to the queues with advisory lock
-- number $1, and blocks new ones (I3; see enqueue_lock).
SELECT pg_advisory_xact_lock(74207420, $1::integer)

-- name: queue_delete
-- Deletes queue $1, named $3, and records it in deleted_queue, if it is empty or $2 (force) is true.
-- Returns whether the deletion was allowed and whether it happened. The caller has run
-- queue_delete_lock.
-- Indexes: message_pkey, dead_finish, queue_pkey. The incoming table is small and is scanned.
WITH checked AS MATERIALIZED (
    SELECT $2::boolean OR NOT (
        EXISTS (SELECT 1 FROM queuebox.message m WHERE m.queue_id = $1::bigint)
        OR EXISTS (SELECT 1 FROM queuebox.dead d WHERE d.queue_id = $1 AND d.state = {{state.dead}})
        OR EXISTS (SELECT 1 FROM queuebox.incoming i WHERE i.queue = $3::text)) AS allowed
),
deleted AS (
    DELETE FROM queuebox.queue q WHERE q.queue_id = $1 AND (SELECT c.allowed FROM checked c) RETURNING q.queue_id
),
tombstone AS (
    INSERT INTO queuebox.deleted_queue (queue_id, delete_time) SELECT d.queue_id, clock_timestamp() FROM deleted d
)
SELECT c.allowed, EXISTS (SELECT 1 FROM deleted) FROM checked c

-- name: tombstone_list
-- Lists the deleted queues, oldest first, with the database time.
-- The table is small, so the statement scans its primary key.
SELECT t.queue_id, t.delete_time, clock_timestamp() FROM queuebox.deleted_queue t
WHERE t.queue_id > 0 ORDER BY t.delete_time LIMIT $1::bigint

-- name: queue_clear
-- Removes up to $2 rows of the deleted queue $1 from each table listed below. Returns whether it
-- found any. Large payloads outlast the live messages, which a replica can read until it notices
-- the deletion (I3).
-- Indexes: primary keys.
WITH {{clear_table "message"}},
{{clear_table "dead"}},
{{clear_table "completed"}},
{{clear_table "large_payload"}},
{{clear_table "settlement"}},
{{clear_table "idempotency_key"}},
{{clear_table "claim_usage"}},
{{clear_table "claim_limit"}}
SELECT EXISTS (TABLE message) OR EXISTS (TABLE dead) OR EXISTS (TABLE large_payload)
    OR EXISTS (TABLE completed) OR EXISTS (TABLE settlement) OR EXISTS (TABLE idempotency_key)
    OR EXISTS (TABLE claim_usage) OR EXISTS (TABLE claim_limit)

-- part: clear_table table
-- A CTE, named after the table, that deletes up to $2 rows of queue $1.
{{$table}} AS (
    DELETE FROM queuebox.{{$table}}
    WHERE ctid = ANY (ARRAY(SELECT t.ctid FROM queuebox.{{$table}} t
        WHERE t.queue_id = $1::bigint{{if eq $table "large_payload"}} AND NOT EXISTS (TABLE message){{end}} LIMIT $2::bigint FOR UPDATE))
    RETURNING 1
)

-- name: tombstone_delete
-- Removes a queue from deleted_queue after queue_clear has deleted the queue's rows.
-- Index: primary key.
DELETE FROM queuebox.deleted_queue t WHERE t.queue_id = $1::bigint
