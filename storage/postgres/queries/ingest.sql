-- Applies what client transactions have committed (E12): incoming messages and settlement marks.

-- part: incoming_columns
-- The columns of incoming row i that ListIncoming reads.
i.xid::text, i.seq, i.queue, coalesce((SELECT q.queue_id FROM queuebox.queue q WHERE q.name = i.queue), 0) AS queue_id,
    i.idempotency_key, i.ordering_key, i.group_key, i.batch_queue, i.batch_key,
    CASE WHEN i.batch_key IS NOT NULL THEN (SELECT q.queue_id FROM queuebox.queue q WHERE q.name = i.batch_queue) END AS batch_queue_id,
    {{inherits "batch"}} AS batch_inherited, {{is_superseded "i"}} AS replaced,
    octet_length(i.payload) AS payload_bytes, i.create_time, coalesce(i.refusal, '') AS refusal

-- part: inherits kind
-- True if incoming row i has inherited its "group" or its "batch" (F6).
strpos(i.flow, '"{{$kind}}_inherited":') > 0

-- part: named_key kind key
-- The key, or NULL if it is inherited.
CASE WHEN {{inherits $kind}} THEN NULL ELSE {{$key}} END

-- part: rows_of_key limit
-- The first waiting rows i of the ordering key k. A snapshot that contains a row also contains
-- every row that was committed before it was enqueued, so this order is commit order (O10).
LATERAL (
    SELECT i.* FROM queuebox.incoming i
    WHERE i.queue = k.queue COLLATE "C" AND i.ordering_key = k.ordering_key COLLATE "C" AND i.refusal IS NULL
    ORDER BY i.seq LIMIT {{$limit}}
) i

-- part: scan_start cursor
-- The transaction id at which a scan of incoming or marked starts. See ingest_scan.
least({{$cursor}}::text::xid8, pg_snapshot_xmin(pg_current_snapshot()))

-- part: is_waiting
-- Selects the waiting rows i through the index incoming_queue, from transaction id :from_xid.
i.seq > 0 AND i.refusal IS NULL AND i.xid >= {{scan_start ":from_xid"}}

-- name: ingest_scan
-- Lists up to :limit waiting rows. Takes no locks.
--
-- The scan starts at transaction id :from_xid, or at the oldest running transaction if that is
-- lower, as after a failover. It also returns the start of the next scan: the lower of the first
-- row's transaction and the oldest running one. No new row can have a lower transaction id, so
-- later scans can skip the lower ids and the obsolete versions of rows that were already ingested.
--
-- Transaction ids are not in commit order. The scan therefore only counts the rows of each ordering
-- key, and the result holds that many of the key's first rows.
--
-- Indexes: incoming_pkey, incoming_key, queue_name_key.
WITH seen AS MATERIALIZED (
    SELECT i.xid, i.queue, i.ordering_key, i.ctid AS tid
    FROM queuebox.incoming i
    WHERE i.xid >= {{scan_start ":from_xid"}} AND i.refusal IS NULL
    ORDER BY i.xid, i.seq
    LIMIT :limit::bigint
)
SELECT least(pg_snapshot_xmin(pg_current_snapshot()), (SELECT s.xid FROM seen s LIMIT 1))::text AS next_xid, p.*
FROM (SELECT 1) one LEFT JOIN (
    {{seen_rows}}
) p ON true

-- part: seen_rows
-- The rows of "seen" that have no key, and for each key as many of its first rows as "seen" has.
SELECT {{incoming_columns}}
    FROM queuebox.incoming i WHERE i.ctid = ANY (ARRAY(SELECT s.tid FROM seen s WHERE s.ordering_key IS NULL))
    UNION ALL
    SELECT {{incoming_columns}}
    FROM (SELECT s.queue, s.ordering_key, count(*) AS n FROM seen s WHERE s.ordering_key IS NOT NULL GROUP BY 1, 2) k
    CROSS JOIN {{rows_of_key "k.n"}}

-- name: ingest_scan_queues
-- Lists the first :limit waiting rows of the queues after :after, by queue and then oldest first.
-- It starts at transaction id :from_xid and keeps the order of each key, as ingest_scan does.
-- Indexes: incoming_queue, incoming_key, queue_name_key.
WITH seen AS MATERIALIZED (
    SELECT i.queue, i.ordering_key, i.ctid AS tid
    FROM queuebox.incoming i
    WHERE {{is_waiting}} AND i.queue > :after::text
    ORDER BY i.queue, i.seq
    LIMIT :limit::bigint
)
{{seen_rows}}

-- name: ingest_scan_keys
-- Lists the first :limit waiting rows of :queue whose ordering keys sort after :after.
-- Indexes: incoming_key, queue_name_key.
SELECT {{incoming_columns}}
FROM queuebox.incoming i
WHERE i.queue = :queue::text AND i.ordering_key > :after::text AND i.refusal IS NULL
ORDER BY i.ordering_key, i.seq LIMIT :limit::bigint

-- name: ingest_scan_without_key
-- Lists the oldest :limit waiting rows of :queue that have no ordering key, from transaction id
-- :from_xid.
-- Indexes: incoming_queue, queue_name_key.
SELECT {{incoming_columns}}
FROM queuebox.incoming i
WHERE {{is_waiting}} AND i.queue = :queue::text AND (i.ordering_key IS NULL) = true
ORDER BY i.seq LIMIT :limit::bigint

-- name: ingest_locked_keys
-- Returns those of the ordering keys and groups (:queue_ids, :names) that other transactions have
-- locked. It locks the others, so its transaction must end at once.
-- Indexes: ordering_key_name_key, ordering_key_pkey.
SELECT u.queue_id, u.name
FROM unnest(:queue_ids::bigint[], :names::text[]) AS u (queue_id, name)
CROSS JOIN LATERAL (
    SELECT k.key_id FROM queuebox.ordering_key k WHERE k.queue_id = u.queue_id AND k.name = u.name COLLATE "C" LIMIT 1
) k
WHERE (SELECT true FROM queuebox.ordering_key l WHERE l.key_id = k.key_id FOR UPDATE SKIP LOCKED) IS NULL

-- name: incoming_by_key
-- Lists up to :limit waiting rows of the ordering keys (:queues, :ordering_keys).
-- Indexes: incoming_key, queue_name_key.
SELECT {{incoming_columns}}
FROM (SELECT unnest(:queues::text[]) AS queue, unnest(:ordering_keys::text[]) AS ordering_key) k
CROSS JOIN {{rows_of_key ":limit::bigint"}}
LIMIT :limit::bigint

-- name: incoming_waiting
-- Lists up to :limit waiting rows of :queue after sequence number :after, with :idempotency_key
-- unless that is empty. It starts at transaction id :from_xid as ingest_scan does.
-- Indexes: incoming_queue, queue_name_key.
SELECT {{incoming_columns}}
FROM queuebox.incoming i
WHERE {{is_waiting}}
  AND i.queue = :queue::text AND i.seq > :after::bigint AND :idempotency_key::text IN ('', i.idempotency_key)
ORDER BY i.seq LIMIT :limit::bigint

-- name: incoming_refused
-- Like incoming_waiting, for refused rows.
-- Indexes: incoming_refused, queue_name_key.
SELECT {{incoming_columns}}
FROM queuebox.incoming i
WHERE i.queue = :queue::text AND i.seq > :after::bigint AND i.refusal IS NOT NULL
  AND :idempotency_key::text IN ('', i.idempotency_key)
ORDER BY i.seq LIMIT :limit::bigint

-- name: incoming_count_refused
-- Counts the refused rows of up to :limit queues.
-- Index: incoming_refused.
SELECT i.queue, count(*) FROM queuebox.incoming i WHERE i.refusal IS NOT NULL
GROUP BY i.queue ORDER BY i.queue LIMIT :limit::bigint

-- part: listed_rows
-- The rows (:xids, :seqs) that a statement changes.
unnest(:xids::text[], :seqs::bigint[]) AS u (xid, seq) WHERE {{join_xid "i" "u"}}

-- name: incoming_refuse
-- Marks waiting rows as refused with :reason, and counts them. If :if_missing is true, it does so
-- only if their queue does not exist; the caller has then run queue_lock.
-- Indexes: incoming_pkey, queue_name_key.
WITH changed AS (
    UPDATE queuebox.incoming i SET refusal = :reason::text
    FROM {{listed_rows}} AND i.refusal IS NULL
      AND NOT (:if_missing::boolean AND (SELECT q.queue_id FROM queuebox.queue q WHERE q.name = i.queue) IS NOT NULL)
    RETURNING 1
)
SELECT count(*) FROM changed

-- name: incoming_retry
-- Makes refused rows wait again, and counts them. The new transaction id puts them ahead of every
-- replica's scan cursor. The form of the condition keeps the planner from using incoming_refused.
-- Index: incoming_pkey.
WITH changed AS (
    UPDATE queuebox.incoming i SET refusal = NULL, xid = pg_current_xact_id()
    FROM {{listed_rows}} AND (i.refusal IS NULL) IS FALSE
    RETURNING 1
)
SELECT count(*) FROM changed

-- name: incoming_retry_created
-- Like incoming_retry, for the first :limit refused rows of :queue, if this transaction has just
-- created it with id :queue_id.
-- Indexes: incoming_refused, queue_pkey.
UPDATE queuebox.incoming SET refusal = NULL, xid = pg_current_xact_id()
WHERE ctid = ANY (ARRAY(
    SELECT i.ctid FROM queuebox.incoming i
    WHERE i.queue = :queue::text AND i.refusal IS NOT NULL
      AND EXISTS (SELECT FROM queuebox.queue q WHERE q.queue_id = :queue_id::bigint)
    ORDER BY i.seq LIMIT :limit::bigint))

-- name: incoming_discard
-- Deletes rows and returns their sequence numbers. A row that was retried after it was listed has a
-- new transaction id and is not found.
-- Index: incoming_pkey.
DELETE FROM queuebox.incoming i USING {{listed_rows}} RETURNING i.seq

-- part: hashed_text text
int8send(coalesce(octet_length({{$text}}), 0)::bigint) || convert_to(coalesce({{$text}}, ''), 'UTF8')

-- part: content_hash
-- The hash of the row i of the incoming table, which must match storage.ContentHash.
-- ingest_lock supplies the encoded attributes, a.hashed.
sha256(
    int8send(1) || int8send(octet_length(i.payload)::bigint) || i.payload
    || int8send(octet_length(i.content_type)::bigint) || convert_to(i.content_type, 'UTF8')
    || a.hashed
    || {{hashed_text "i.ordering_key"}}
    || {{hashed_text (named_key "group" "i.group_key")}}
    || {{hashed_text (named_key "batch" "i.batch_queue")}}
    || {{hashed_text (named_key "batch" "i.batch_key")}}
    || {{hashed_text "i.flow::jsonb ->> 'after_batch'"}}
    || int8send(i.priority::bigint) || int8send(i.max_attempts::bigint)
)

-- name: ingest_lock
-- Locks waiting rows (:xids, :seqs), and returns each one's index in the arrays, its content hash,
-- its flow and whether it joins the default group (G4). The caller has locked the keys in an
-- earlier statement. Waits for locked rows, because a later row with the same ordering key would
-- overtake a skipped one.
-- Indexes: incoming_pkey, queue_name_key.
SELECT u.ord, {{content_hash}} AS content_hash, i.flow,
    i.ordering_key IS NULL AND i.group_key IS NULL AND (
        SELECT q.group_in_flight > 0 OR q.group_rate > 0 OR q.group_overrides -> '' IS NOT NULL
        FROM queuebox.queue q WHERE q.name = i.queue) AS default_group
FROM unnest(:xids::text[], :seqs::bigint[]) WITH ORDINALITY AS u (xid, seq, ord)
JOIN queuebox.incoming i ON {{join_xid "i" "u"}} AND i.refusal IS NULL
CROSS JOIN LATERAL (
    SELECT int8send(count(*)) || coalesce(string_agg(
        int8send(octet_length(e.key)::bigint) || convert_to(e.key, 'UTF8')
        || int8send(octet_length(e.value)::bigint) || convert_to(e.value, 'UTF8'), ''::bytea
            ORDER BY e.key COLLATE "C"), ''::bytea) AS hashed
    FROM jsonb_each_text(i.attributes) e
) a
ORDER BY u.ord
FOR UPDATE OF i

-- name: ingest
-- Ingests locked incoming rows (:xids, :seqs) into the queues :queue_ids, and gives them
-- :positions. :dispositions says what to do with each row: 1 inserts the message, 2 drops it as a
-- duplicate, 3 dead-letters it because it reuses an idempotency key with different content (E3),
-- and 4 stores it as cancelled and without its payload, because it was superseded (DB5). :flows,
-- :groups and :after_batches hold the new values of those columns, and may be empty.
--
-- The caller has locked the ordering keys and runs "promote" afterward. Messages are parked as in
-- enqueue_keyed. In a BLOCK_ON_DEAD queue, a dead message that would have been the head blocks
-- its ordering key (O7).
--
-- The statement fails with a NOT NULL violation on stage if an ordering key is missing or not
-- locked, and on max_attempts if a queue is missing.
--
-- A parked message with no delay is stored with ready_time = create_time (see "promote").
--
-- Indexes: incoming_pkey, queue_pkey, ordering_key_name_key, message_head, message_parked,
-- dead_pkey.
WITH clock AS MATERIALIZED (SELECT clock_timestamp() AS now),
locked AS MATERIALIZED (
    SELECT {{locked_key_ids}} AS ids
),
deleted AS (
    DELETE FROM queuebox.incoming i
    USING unnest(:xids::text[], :seqs::bigint[], :positions::bigint[], :dispositions::smallint[], :queue_ids::bigint[],
            :flows::text[], :groups::text[], :after_batches::text[])
        AS u (xid, seq, position, disposition, queue_id, flow, group_key, after_batch)
    WHERE {{join_xid "i" "u"}}
    RETURNING i.priority, i.max_attempts, i.wire_bytes, i.delay_us, i.available_time, i.expire_time, i.create_time,
        i.content_type, i.ordering_key, i.idempotency_key, i.attributes, i.metadata,
        CASE WHEN u.disposition = 4 THEN ''::bytea ELSE i.payload END AS payload,
        u.position, u.disposition, u.queue_id, u.flow, u.group_key, u.after_batch
),
item AS MATERIALIZED (
    SELECT g.*, clock.now, k.key_id, k.tid,
        greatest(clock.now, {{delay_end}}) AS ready_time,
        g.after_batch IS NOT NULL
            OR (k.key_id IS NOT NULL AND (k.taken OR row_number() OVER (PARTITION BY k.key_id ORDER BY g.position) > 1)) AS parked,
        (SELECT q.max_attempts FROM queuebox.queue q WHERE q.queue_id = g.queue_id) AS attempts
    FROM deleted g CROSS JOIN clock
    LEFT JOIN LATERAL (
        SELECT k.ctid AS tid, k.key_id,
            {{key_is_used}} AS taken
        FROM queuebox.ordering_key k
        WHERE k.queue_id = g.queue_id AND k.name = g.ordering_key
          AND k.key_id = ANY ((SELECT l.ids FROM locked l)::bigint[])
        LIMIT 1
    ) k ON g.ordering_key IS NOT NULL
    WHERE g.disposition <> 2
    ORDER BY g.position
),
{{store_large}},
inserted AS (
    INSERT INTO queuebox.message ({{content_columns}},
        queue_id, position, key_id, group_key, after_batch, ready_time, create_time, expire_time, priority, max_attempts,
        limit_base, payload_bytes, wire_bytes, stage, payload, idempotency_key)
    SELECT {{content_columns "i"}},
        i.queue_id, i.position, i.key_id, i.group_key, i.after_batch,
        CASE WHEN i.parked AND i.ready_time = i.now THEN i.create_time ELSE i.ready_time END,
        i.create_time, i.expire_time, i.priority, {{new_limit}},
        octet_length(i.payload), i.wire_bytes,
        CASE WHEN i.ordering_key IS NOT NULL AND i.key_id IS NULL THEN NULL
            WHEN i.parked THEN {{stage.parked}} ELSE {{pending_stage "i" "i.ready_time > i.now"}} END,
        {{inline_payload}}, i.idempotency_key
    FROM item i
    WHERE i.disposition = 1
    RETURNING queue_id, ready_time
),
dead AS (
    INSERT INTO queuebox.dead ({{content_columns}},
        queue_id, position, finish_time, create_time, ready_time, expire_time, token, priority, attempt,
        max_attempts, limit_base, payload_bytes, wire_bytes, state, action, dead_reason, worker_id, last_error,
        reason_code, ordering_key, group_key, idempotency_key, payload)
    SELECT {{content_columns "i"}},
        i.queue_id, i.position, i.now, i.create_time, i.ready_time, i.expire_time, NULL, i.priority, 0,
        {{new_limit}},
        octet_length(i.payload), i.wire_bytes, CASE i.disposition WHEN 3 THEN {{state.dead}} ELSE {{state.cancelled}} END,
        {{action.none}}, CASE i.disposition WHEN 3 THEN {{reason.key_reused}} ELSE {{reason.none}} END, NULL,
        CASE i.disposition WHEN 3 THEN 'the idempotency key is already used by a message with different content' END,
        CASE i.disposition WHEN 3 THEN 'IDEMPOTENCY_KEY_REUSED' END,
        i.ordering_key, i.group_key, i.idempotency_key, {{inline_payload}}
    FROM item i
    WHERE i.disposition IN (3, 4)
),
blocked AS (
    UPDATE queuebox.ordering_key k
    SET blocked_by = greatest(k.blocked_by, i.position), wake_time = clock_timestamp()
    FROM item i
    WHERE k.ctid = i.tid AND i.disposition = 3 AND NOT i.parked
      AND (SELECT q.ordering_mode = {{ordering.block_on_dead}} FROM queuebox.queue q WHERE q.queue_id = i.queue_id)
)
SELECT clock.now, (SELECT count(*) FROM deleted) AS deleted, p.queue_id, p.ready_time
FROM clock LEFT JOIN (
    SELECT queue_id, greatest(min(ready_time), (SELECT now FROM clock)) AS ready_time FROM inserted GROUP BY queue_id
) p ON true

-- part: delay_end
-- The time at which the delay of incoming row g ends, or NULL if it has no delay. A message without
-- a delay is then ready at once, even if the clock has been set back (D20).
nullif(greatest(g.create_time, g.available_time, g.create_time + g.delay_us * interval '1 microsecond'), g.create_time)

-- name: mark_scan
-- Lists up to :limit committed settlement marks (E12). The scan starts at transaction id :from_xid,
-- as described in ingest_scan.
-- Index: marked_pkey.
WITH seen AS MATERIALIZED (
    SELECT k.xid, k.seq, k.queue_id, k.position
    FROM queuebox.marked k
    WHERE k.xid >= {{scan_start ":from_xid"}}
    ORDER BY k.xid, k.seq
    LIMIT :limit::bigint
)
SELECT clock_timestamp() AS now,
    least(pg_snapshot_xmin(pg_current_snapshot()),
        (SELECT s.xid FROM seen s ORDER BY s.xid, s.seq LIMIT 1))::text AS next_xid,
    s.xid::text, s.seq, s.queue_id, s.position
FROM (SELECT 1) one LEFT JOIN seen s ON true
ORDER BY s.xid, s.seq

-- name: mark_scan_queues
-- Lists the first :limit committed settlement marks of the queues after :after, by queue and then
-- oldest first, from transaction id :from_xid.
-- Index: marked_queue.
SELECT k.xid::text, k.seq, k.queue_id, k.position
FROM queuebox.marked k
WHERE k.queue_id > 0 AND k.queue_id > :after::bigint AND k.xid >= {{scan_start ":from_xid"}}
ORDER BY k.queue_id, k.seq
LIMIT :limit::bigint

-- name: mark_lock
-- Locks the listed settlement marks, skipping those that another replica is processing.
-- Index: marked_pkey.
SELECT k.xid::text, k.seq, k.queue_id, k.position
FROM unnest(:xids::text[], :seqs::bigint[]) AS u (xid, seq)
JOIN queuebox.marked k ON {{join_xid "k" "u"}}
FOR UPDATE OF k SKIP LOCKED

-- name: finish
-- Applies settlement marks that this transaction has locked, with the same effect as "settle". The
-- parameters list rows of the marked table.
--
-- A mark is left for the next run if another transaction has locked its message, or if this
-- transaction has not locked the message's ordering key. A mark is discarded if its message is gone
-- or no longer settling.
--
-- finish_time is the mark's settle_time. A retried message becomes ready at settle_time plus its
-- delay, but no earlier than now, because a scan cursor could skip a ready time in the past.
-- Without a delay it is ready now, even if the clock has been set back (D20).
--
-- Indexes: message_pkey, marked_pkey.
WITH taken AS MATERIALIZED (
    SELECT * FROM unnest(:xids::text[], :seqs::bigint[], :queue_ids::bigint[], :positions::bigint[])
        AS u (xid, seq, queue_id, position)
),
keys AS MATERIALIZED (
    SELECT {{locked_key_ids}} AS ids
),
locked AS MATERIALIZED (
    SELECT m.queue_id, m.position, m.create_time, m.state, m.outcome AS decided, m.mark_action AS action,
        m.settle_time AS settled,
        m.token AS settle_token, coalesce(m.mark_dead_reason, {{reason.none}}) AS reason,
        m.settle_time + m.mark_delay_us * interval '1 microsecond' AS available_time,
        m.mark_error AS new_error, m.mark_reason_code AS new_code, m.mark_result AS new_result
    FROM (SELECT DISTINCT t.queue_id, t.position FROM taken t ORDER BY t.queue_id, t.position) t
    JOIN queuebox.message m ON {{join_message "t"}}
    WHERE CASE WHEN m.key_id IS NOT NULL THEN m.key_id = ANY ((SELECT k.ids FROM keys k)::bigint[]) ELSE true END
    FOR UPDATE OF m SKIP LOCKED
),
timed AS MATERIALIZED (
    SELECT l.*, clock_timestamp() AS now FROM locked l WHERE l.state = {{state.settling}}
),
returned AS (
    UPDATE queuebox.message m
    SET state = {{state.pending}},
        stage = {{pending_stage "m" "d.available_time > greatest(d.settled, d.now)"}},
        ready_time = CASE WHEN d.available_time > greatest(d.settled, d.now) THEN d.available_time ELSE d.now END,
        last_error = d.new_error, reason_code = d.new_code, attempt_history = {{append_marked}},
        token = NULL, lease_end = NULL, lease_ms = NULL,
        outcome = NULL, mark_action = NULL, mark_dead_reason = NULL, settle_time = NULL, mark_delay_us = NULL,
        mark_error = NULL, mark_reason_code = NULL, mark_result = NULL
    FROM timed d
    WHERE {{join_message "d"}} AND d.decided = {{outcome.retried}}
    RETURNING {{moved_columns}}
),
removed AS (
    DELETE FROM queuebox.message m
    USING timed d
    WHERE {{join_message "d"}} AND d.decided IN ({{outcome.completed}}, {{outcome.dead}}, {{outcome.cancelled}})
    RETURNING d.decided, d.action, d.reason, d.settled, d.new_error, d.new_code, d.new_result, m.*,
        CASE WHEN d.decided <> {{outcome.completed}} THEN {{append_marked}} END AS new_history
),
completed AS (
    INSERT INTO queuebox.completed ({{fixed_columns}}, progress, attempt_history,
        position, finish_time, ready_time, expire_time, token, priority, attempt, max_attempts, last_error,
        reason_code, ordering_key, group_key, result)
    SELECT {{fixed_columns "r"}}, r.progress, r.attempt_history,
        r.position, r.settled, r.ready_time, r.expire_time, r.token, r.priority, r.attempt, r.max_attempts,
        r.last_error, r.reason_code, {{key_name "r"}}, r.group_key,
        r.new_result
    FROM removed r
    WHERE r.decided = {{outcome.completed}}
),
dead AS (
    INSERT INTO queuebox.dead ({{copied_columns}}, attempt_history,
        position, finish_time, ready_time, expire_time, token, priority, attempt, max_attempts, wire_bytes,
        state, action, dead_reason, last_error, reason_code, ordering_key, group_key)
    SELECT {{copied_columns "r"}}, r.new_history,
        r.position, r.settled, r.ready_time, r.expire_time, r.token, r.priority, r.attempt, r.max_attempts,
        r.wire_bytes, CASE r.decided WHEN {{outcome.cancelled}} THEN {{state.cancelled}} ELSE {{state.dead}} END,
        r.action, r.reason, r.new_error, r.new_code,
        {{key_name "r"}}, r.group_key
    FROM removed r
    WHERE r.decided IN ({{outcome.dead}}, {{outcome.cancelled}})
),
{{block_keys (print "r.decided = " outcome.dead)}},
history AS (
    INSERT INTO queuebox.settlement (queue_id, position, token, settle_time, available_time, action, outcome, dead_reason)
    SELECT d.queue_id, d.position, d.settle_token, d.settled, d.available_time, d.action, d.decided, d.reason
    FROM timed d
    WHERE d.decided <> {{outcome.completed}}
),
cleared AS (
    DELETE FROM queuebox.marked k USING taken t
    WHERE {{join_xid "k" "t"}}
      AND (EXISTS (SELECT 1 FROM locked l WHERE l.queue_id = t.queue_id AND l.position = t.position)
        OR (SELECT m.position FROM queuebox.message m WHERE m.queue_id = t.queue_id AND m.position = t.position) IS NULL)
    RETURNING 1
)
SELECT clock_timestamp() AS now, (SELECT count(*) FROM cleared) AS cleared,
    {{report (moved "returned" "true") (ended "removed" (state_after "r.decided"))}} AS reported,
    d.queue_id, d.position, d.create_time, d.decided, d.reason,
    (SELECT r.ready_time FROM returned r WHERE r.queue_id = d.queue_id AND r.position = d.position) AS ready_time
FROM (SELECT 1) one LEFT JOIN timed d ON true
