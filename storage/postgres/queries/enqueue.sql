-- Inserts messages. Go code chooses the statement by the kinds of keys in the batch.

-- name: enqueue_lock
-- Blocks the deletion of the target queues until the transaction ends (I3). :locks lists their
-- advisory lock numbers. The insert must be a separate, later statement, so that it sees a deletion
-- that committed while this one waited.
SELECT pg_advisory_xact_lock_shared(74207420, unnest(:locks::integer[]))

-- part: default_attempts
-- The max_attempts setting of each queue in :queue_ids, or NULL for a missing queue.
ARRAY(
    SELECT (SELECT q.max_attempts FROM queuebox.queue q WHERE q.queue_id = u.queue_id)
    FROM unnest(:queue_ids::bigint[]) WITH ORDINALITY AS u (queue_id, ord)
    ORDER BY u.ord
)

-- part: new_fields
-- The fields of the new messages, one row per message.
unnest(:payloads::bytea[]) AS payload, unnest(:queue_indexes::integer[]) AS queue,
    unnest(:content_types::text[]) AS content_type, unnest(:attributes::text[]) AS attributes,
    unnest(:priorities::integer[]) AS priority, unnest(:delays_us::bigint[]) AS delay_us,
    unnest(:available_times::timestamptz[]) AS available_time, unnest(:max_attempts::integer[]) AS max_attempts,
    unnest(:expire_times::timestamptz[]) AS expire_time, unnest(:wire_bytes::integer[]) AS wire_bytes,
    unnest(:metadata::text[]) AS metadata, unnest(:flows::text[]) AS flow

-- part: new_content
-- The values of content_columns for row i of new_fields.
coalesce(i.content_type, ''), i.attributes::jsonb, i.metadata, i.flow

-- part: new_limit
-- The values of max_attempts and limit_base for row i, whose queue has the limit i.attempts.
CASE WHEN i.max_attempts > 0 AND i.attempts IS NOT NULL THEN i.max_attempts ELSE i.attempts END,
    CASE WHEN i.max_attempts > 0 THEN NULL ELSE 0 END

-- name: enqueue
-- Inserts messages that have no keys and no large payloads, assigning positions in input order.
-- :queue_ids lists the distinct queue ids, and :queue_indexes holds each message's index into
-- :queue_ids. If every message has the default value for a field, that field's array may be empty,
-- because unnest pads it with NULL. A missing queue violates NOT NULL on max_attempts.
-- Index: queue_pkey.
WITH shared AS MATERIALIZED (
    SELECT clock_timestamp() AS now, {{default_attempts}} AS attempts
),
item AS (
    SELECT u.*, now.now, now.attempts[coalesce(u.queue, 1)] AS attempts,
        CASE WHEN u.available_time IS NULL AND u.delay_us IS NULL THEN now.now
            ELSE greatest(now.now, coalesce(u.available_time, now.now + u.delay_us * interval '1 microsecond'))
            END AS ready_time
    FROM shared now, (
        SELECT {{new_fields}}
    ) u
)
INSERT INTO queuebox.message (queue_id, position, ready_time, create_time, expire_time, priority,
    max_attempts, limit_base, payload_bytes, wire_bytes, stage, {{content_columns}}, payload)
SELECT (:queue_ids::bigint[])[coalesce(i.queue, 1)], nextval('queuebox.message_position'),
    i.ready_time, i.now, i.expire_time,
    coalesce(i.priority, 0), {{new_limit}},
    length(i.payload), i.wire_bytes, CASE WHEN i.ready_time > i.now THEN {{stage.delayed}} ELSE {{stage.ready}} END,
    {{new_content}}, i.payload
FROM item i
RETURNING position, ready_time, create_time

-- name: enqueue_idempotent
-- Like "enqueue", but for messages with large payloads or idempotency keys. If there are no keys,
-- :positions and :idempotency_keys are empty. Otherwise this transaction has already inserted the
-- keys and assigned the positions.
--
-- After enqueue_keys, :positions holds the positions and :create_time the create time, which is
-- part of the message ids. After enqueue_new_keys, both are NULL and the positions come from the
-- setting queuebox.positions. If that array is empty, the statement inserts nothing.
--
-- Index: queue_pkey.
WITH shared AS MATERIALIZED (
    SELECT coalesce(:create_time::timestamptz, clock_timestamp()) AS now, {{default_attempts}} AS attempts
),
item AS MATERIALIZED (
    SELECT u.*, now.now, now.attempts[coalesce(u.queue, 1)] AS attempts,
        (:queue_ids::bigint[])[coalesce(u.queue, 1)] AS queue_id,
        coalesce(u.reserved, nextval('queuebox.message_position')) AS position,
        greatest(now.now, coalesce(u.available_time, now.now + u.delay_us * interval '1 microsecond')) AS ready_time
    FROM shared now, (
        SELECT {{new_fields}}, unnest(:idempotency_keys::text[]) AS idempotency_key,
            unnest(coalesce(:positions::bigint[], {{new_positions}})) AS reserved
    ) u
    WHERE u.reserved IS NOT NULL OR cardinality(:idempotency_keys::text[]) = 0
),
{{store_large}}
INSERT INTO queuebox.message (queue_id, position, ready_time, create_time, expire_time, priority,
    max_attempts, limit_base, payload_bytes, wire_bytes, stage, {{content_columns}}, payload, idempotency_key)
SELECT i.queue_id, i.position, i.ready_time, i.now, i.expire_time,
    coalesce(i.priority, 0), {{new_limit}},
    length(i.payload), i.wire_bytes, CASE WHEN i.ready_time > i.now THEN {{stage.delayed}} ELSE {{stage.ready}} END,
    {{new_content}}, {{inline_payload}}, nullif(i.idempotency_key, '')
FROM item i
RETURNING position, ready_time, create_time

-- name: enqueue_keyed
-- Like enqueue_idempotent, but some messages have ordering keys, groups or batches. The caller has
-- locked the ordering keys with key_create_and_lock or lock_completion. Positions are assigned
-- under the key locks, so within a key they follow commit order (O5).
--
-- A message is parked if its key has another message or is blocked by a dead message (O7);
-- otherwise it becomes the head. If a key was deleted concurrently, the insert fails with a NOT
-- NULL violation on stage. Keys are checked with scalar subqueries, because the planner may
-- implement EXISTS by hashing all messages. The search for the head starts at the highest position,
-- because the entries of earlier heads may still be in the index.
--
-- An element of :behind is true if an earlier message in this batch has the same ordering key. Such
-- a message is parked, and so is a callback. :offsets is as in enqueue_keys.
--
-- Indexes: queue_pkey, message_head, message_parked, ordering_key_pkey, dead_pkey.
WITH shared AS MATERIALIZED (
    SELECT coalesce(:create_time::timestamptz, clock_timestamp()) AS now, {{default_attempts}} AS attempts,
    {{locked_key_ids}} AS keys,
    current_setting('queuebox.blocked', true) IS DISTINCT FROM 'false' AS blocked
),
item AS MATERIALIZED (
    SELECT u.*, now.now, now.attempts[coalesce(u.queue, 1)] AS attempts, nullif(now.keys[u.key], 0) AS key_id, now.blocked,
        (:queue_ids::bigint[])[coalesce(u.queue, 1)] AS queue_id,
        coalesce(u.reserved, nextval('queuebox.message_position') + u.position_offset) AS position,
        CASE WHEN u.available_time IS NULL AND u.delay_us IS NULL THEN now.now
            ELSE greatest(now.now, coalesce(u.available_time, now.now + u.delay_us * interval '1 microsecond'))
            END AS ready_time
    FROM shared now, (
        SELECT {{new_fields}}, unnest(:key_indexes::integer[]) AS key,
            unnest(:behind::boolean[]) AS behind, unnest(:offsets::smallint[]) AS position_offset,
            unnest(:groups::text[]) AS group_key, unnest(:after_batches::text[]) AS after_batch,
            unnest(:idempotency_keys::text[]) AS idempotency_key,
            unnest(coalesce(:positions::bigint[], {{new_positions}})) AS reserved
    ) u
    WHERE u.reserved IS NOT NULL OR cardinality(:idempotency_keys::text[]) = 0
),
{{store_large}}
INSERT INTO queuebox.message (queue_id, position, key_id, group_key, after_batch, ready_time, create_time, expire_time, priority,
    max_attempts, limit_base, payload_bytes, wire_bytes, stage, {{content_columns}}, payload, idempotency_key)
SELECT i.queue_id, i.position, i.key_id, i.group_key, i.after_batch,
    i.ready_time, i.now, i.expire_time, coalesce(i.priority, 0),
    {{new_limit}},
    length(i.payload), i.wire_bytes,
    CASE WHEN i.key > 0 AND i.key_id IS NULL THEN NULL
        WHEN i.after_batch IS NOT NULL THEN {{stage.parked}}
        WHEN i.key > 0 AND (coalesce(i.behind, false)
            OR (SELECT m.stage FROM queuebox.message m
                WHERE m.key_id = i.key_id AND {{is_head "m"}} ORDER BY m.position DESC LIMIT 1) IS NOT NULL
            OR (SELECT m.stage FROM queuebox.message m
                WHERE m.key_id = i.key_id AND {{in_line}} LIMIT 1) IS NOT NULL
            OR (CASE WHEN i.blocked THEN (
                SELECT (SELECT q.ordering_mode = {{ordering.block_on_dead}} FROM queuebox.queue q
                    WHERE q.queue_id = k.queue_id)
                    AND (SELECT d.state = {{state.dead}} FROM queuebox.dead d
                        WHERE d.queue_id = k.queue_id AND d.position = k.blocked_by)
                FROM queuebox.ordering_key k
                WHERE k.key_id = i.key_id AND k.blocked_by IS NOT NULL
            ) END) IS TRUE) THEN {{stage.parked}}
        ELSE {{pending_stage "i" "i.ready_time > i.now"}} END,
    {{new_content}}, {{inline_payload}}, nullif(i.idempotency_key, '')
FROM item i
RETURNING position, ready_time, create_time

-- name: find_locked
-- Finds which of the idempotency and ordering keys in the setting queuebox.names are locked by
-- other sessions, and stores their list indexes in the setting queuebox.locked. Each key is locked
-- in a subtransaction that rolls back at once, so this statement never holds one key while waiting
-- for another. A key counts as locked if lock_timeout expires. An uncommitted key is invisible and
-- can be detected only by trying to insert it.
-- Indexes: idempotency_key_pkey, ordering_key_name_key.
DO LANGUAGE plpgsql $find$
DECLARE
    item record;
    locked text := '';
BEGIN
    FOR item IN
        SELECT i.ord, i.queue_id, i.name COLLATE "C" AS name, i.ordering
        FROM json_to_recordset(current_setting('queuebox.names')::json)
            AS i (ord integer, queue_id bigint, name text, ordering boolean)
    LOOP
        BEGIN
            IF item.ordering THEN
                PERFORM 1 FROM queuebox.ordering_key k WHERE k.queue_id = item.queue_id AND k.name = item.name FOR UPDATE;
                IF NOT FOUND THEN
                    INSERT INTO queuebox.ordering_key (queue_id, name) VALUES (item.queue_id, item.name)
                    ON CONFLICT (queue_id, name) DO NOTHING;
                END IF;
            ELSE
                PERFORM 1 FROM queuebox.idempotency_key k WHERE k.queue_id = item.queue_id AND k.key = item.name FOR UPDATE;
                IF NOT FOUND THEN
                    INSERT INTO queuebox.idempotency_key (queue_id, key, position, create_time, content_hash)
                    VALUES (item.queue_id, item.name, 0, now(), '') ON CONFLICT (queue_id, key) DO NOTHING;
                END IF;
            END IF;
            RAISE EXCEPTION USING ERRCODE = 'QB000';
        EXCEPTION
            WHEN SQLSTATE 'QB000' THEN NULL;
            WHEN lock_not_available THEN locked := locked || item.ord || ',';
        END;
    END LOOP;
    PERFORM set_config('queuebox.locked', locked, true);
END
$find$
