-- Creates, changes and deletes queues.

-- part: queue_columns
-- The columns that queueRow holds.
q.queue_id, q.name, q.version, q.create_time, q.paused, q.default_lease_us, q.min_lease_us, q.max_lease_us,
    q.max_attempts, q.retry_min_us, q.retry_max_us, q.retry_multiplier, q.retry_jitter, q.max_in_flight,
    q.max_claims_per_second, q.ordering_mode, q.completed_retention_us, q.dead_retention_us, q.max_messages,
    coalesce(q.max_attempt_us, 0) AS max_attempt_us, q.group_in_flight, q.group_rate,
    coalesce(q.group_overrides::text, '') AS group_overrides, q.owners

-- name: queue_get
-- Returns a queue by name.
-- Index: queue_name_key.
SELECT {{queue_columns}}
FROM queuebox.queue q WHERE q.name = :name::text

-- name: queue_get_by_id
-- Returns a queue by id.
-- Index: queue_pkey.
SELECT {{queue_columns}}
FROM queuebox.queue q WHERE q.queue_id = :queue_id::bigint

-- name: queue_list
-- Returns up to :limit queues whose names follow :after, in byte order of their names.
-- Index: queue_name_key.
SELECT {{queue_columns}}
FROM queuebox.queue q WHERE q.name > :after::text ORDER BY q.name LIMIT :limit::bigint

-- name: queue_lock
-- Takes the advisory lock that serializes queue creation, so that the limit on the number of queues
-- is exact.
SELECT pg_advisory_xact_lock(7420742074207421)

-- name: queue_create
-- Creates the queue named :name. Returns no row if the name exists or there are already :max_queues
-- queues (0 means no limit). The version starts at the id, so it does not match the version of an
-- earlier queue with the same name.
-- Index: queue_name_key.
INSERT INTO queuebox.queue AS q (name, create_time, paused, default_lease_us, min_lease_us, max_lease_us, max_attempts,
    retry_min_us, retry_max_us, retry_multiplier, retry_jitter, max_in_flight, max_claims_per_second,
    ordering_mode, completed_retention_us, dead_retention_us, max_messages, max_attempt_us,
    group_in_flight, group_rate, group_overrides, owners, queue_id, version)
SELECT :name::text, clock_timestamp(), :paused::boolean,
    :default_lease_us::bigint, :min_lease_us::bigint, :max_lease_us::bigint, :max_attempts::integer,
    :retry_min_us::bigint, :retry_max_us::bigint, :retry_multiplier::double precision, :retry_jitter::double precision,
    :max_in_flight::integer, :max_claims_per_second::double precision, :ordering_mode::smallint,
    :completed_retention_us::bigint, :dead_retention_us::bigint, :max_messages::bigint, nullif(:max_attempt_us::bigint, 0),
    :group_in_flight::integer, :group_rate::double precision, nullif(:group_overrides::text, '')::jsonb,
    :owners::text, :queue_id::bigint, :queue_id
WHERE :max_queues::bigint = 0 OR (SELECT count(*) FROM queuebox.queue) < :max_queues::bigint
ON CONFLICT (name) DO NOTHING
RETURNING {{queue_columns}}

-- name: queue_update
-- Replaces the settings of the queue named :name if its version is :version (0 matches any
-- version).
-- Index: queue_name_key.
UPDATE queuebox.queue q
SET version = q.version + 1, paused = :paused::boolean, default_lease_us = :default_lease_us::bigint,
    min_lease_us = :min_lease_us::bigint, max_lease_us = :max_lease_us::bigint, max_attempts = :max_attempts::integer,
    retry_min_us = :retry_min_us::bigint, retry_max_us = :retry_max_us::bigint,
    retry_multiplier = :retry_multiplier::double precision, retry_jitter = :retry_jitter::double precision,
    max_in_flight = :max_in_flight::integer, max_claims_per_second = :max_claims_per_second::double precision,
    ordering_mode = :ordering_mode::smallint,
    completed_retention_us = :completed_retention_us::bigint, dead_retention_us = :dead_retention_us::bigint,
    max_messages = :max_messages::bigint, max_attempt_us = nullif(:max_attempt_us::bigint, 0),
    group_in_flight = :group_in_flight::integer, group_rate = :group_rate::double precision,
    group_overrides = nullif(:group_overrides::text, '')::jsonb, owners = :owners::text
WHERE q.name = :name::text AND (:version::bigint = 0 OR q.version = :version::bigint)
RETURNING {{queue_columns}}

-- name: queue_pause
-- Pauses or resumes a queue. The version increases only if the state changes.
-- Index: queue_name_key.
UPDATE queuebox.queue q
SET paused = :paused::boolean, version = q.version + CASE WHEN q.paused = :paused::boolean THEN 0 ELSE 1 END
WHERE q.name = :name::text
RETURNING {{queue_columns}}

-- name: queue_delete_lock
-- Waits for the replicas' transactions that are adding messages to the queues with advisory lock
-- number :lock, and blocks new ones (I3; see enqueue_lock).
SELECT pg_advisory_xact_lock(74207420, :lock::integer)

-- name: queue_delete
-- Deletes queue :queue_id, named :name, and records it in deleted_queue, if it is empty or :force
-- is true. Returns whether the deletion was allowed and whether it happened. The caller has run
-- queue_delete_lock.
-- Indexes: message_pkey, dead_finish, queue_pkey, incoming_queue, incoming_refused.
WITH checked AS MATERIALIZED (
    SELECT :force::boolean OR NOT (
        EXISTS (SELECT 1 FROM queuebox.message m WHERE m.queue_id = :queue_id::bigint)
        OR EXISTS (SELECT 1 FROM queuebox.dead d WHERE d.queue_id = :queue_id AND d.state = {{state.dead}} AND d.finish_time > '-infinity')
        OR EXISTS (SELECT 1 FROM queuebox.incoming i WHERE i.queue = :name::text AND i.seq > 0 AND i.refusal IS NULL)
        OR EXISTS (SELECT 1 FROM queuebox.incoming i WHERE i.queue = :name::text AND i.refusal IS NOT NULL)) AS allowed
),
deleted AS (
    DELETE FROM queuebox.queue q WHERE q.queue_id = :queue_id AND (SELECT c.allowed FROM checked c) RETURNING q.queue_id
),
tombstone AS (
    INSERT INTO queuebox.deleted_queue (queue_id, delete_time) SELECT d.queue_id, clock_timestamp() FROM deleted d
)
SELECT c.allowed, EXISTS (SELECT 1 FROM deleted) AS deleted FROM checked c

-- name: tombstone_list
-- Lists the deleted queues, oldest first, with the database time.
-- The table is small, so the statement scans its primary key.
SELECT t.queue_id, t.delete_time, clock_timestamp() AS now FROM queuebox.deleted_queue t
WHERE t.queue_id > 0 ORDER BY t.delete_time LIMIT :limit::bigint

-- name: queue_clear
-- Removes up to :limit rows of the deleted queue :queue_id from each table listed below. Returns
-- whether it found any. Large payloads outlast the live messages, which a replica can read until it
-- notices the deletion (I3). The batches of the messages may have other home queues, so it reports
-- the messages as cancelled, unless a client transaction has completed them.
-- Indexes: primary keys.
WITH {{clear_table "message" "queue_id, position, NULL::text AS group_key, flow, stage, state, outcome"}},
{{clear_table "dead" "queue_id, position, flow, state"}},
{{clear_table "completed"}},
{{clear_table "large_payload"}},
{{clear_table "settlement"}},
{{clear_table "idempotency_key"}},
{{clear_table "claim_usage"}},
{{clear_table "claim_limit"}}
SELECT EXISTS (TABLE message) OR EXISTS (TABLE dead) OR EXISTS (TABLE large_payload)
    OR EXISTS (TABLE completed) OR EXISTS (TABLE settlement) OR EXISTS (TABLE idempotency_key)
    OR EXISTS (TABLE claim_usage) OR EXISTS (TABLE claim_limit) AS found,
    {{report (ended "message" (print "CASE WHEN r.outcome = " outcome.completed " THEN " state.completed " ELSE " state.cancelled " END"))
        (forgotten "dead")}} AS reported

-- part: clear_table table columns
-- A CTE, named after the table, that deletes up to :limit rows of queue :queue_id and returns the
-- columns.
{{$table}} AS (
    DELETE FROM queuebox.{{$table}}
    WHERE ctid = ANY (ARRAY(SELECT t.ctid FROM queuebox.{{$table}} t
        WHERE t.queue_id = :queue_id::bigint{{if eq $table "large_payload"}} AND NOT EXISTS (TABLE message){{end}}
            LIMIT :limit::bigint FOR UPDATE))
    RETURNING {{or $columns "1"}}
)

-- name: tombstone_delete
-- Removes a queue from deleted_queue after queue_clear has deleted the queue's rows.
-- Index: primary key.
DELETE FROM queuebox.deleted_queue t WHERE t.queue_id = :queue_id::bigint
