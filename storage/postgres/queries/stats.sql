-- Counts and samples the messages of a queue, and stores the reports of replicas.

-- part: count_rows
-- The columns of live message m that count_columns aggregates. A message with a settlement mark is
-- counted as if the mark had been applied.
m.position, m.priority, m.stage, m.state, m.outcome, m.lease_end, m.claim_time, m.attempt, m.create_time, m.expire_time,
            CASE WHEN m.state = {{state.settling}} AND m.outcome = {{outcome.retried}}
                THEN m.settle_time + m.mark_delay_us * interval '1 microsecond'
                ELSE m.ready_time END AS ready_time,
            {{is_blocked}} AS blocked,
            (m.state = {{state.pending}} AND NOT {{is_blocked}})
                OR (m.state = {{state.settling}} AND m.outcome IN ({{outcome.retried}}, {{outcome.released}})) AS unblocked

-- part: count_columns
-- Aggregates the output of count_rows (alias s) into a core.Tally as of c.now.
count(*) FILTER (WHERE s.unblocked AND (s.ready_time <= c.now OR s.ready_time = s.create_time)) AS ready,
    count(*) FILTER (WHERE s.unblocked AND s.ready_time > c.now AND s.ready_time <> s.create_time
        AND s.attempt = 0) AS scheduled,
    count(*) FILTER (WHERE s.unblocked AND s.ready_time > c.now AND s.ready_time <> s.create_time
        AND s.attempt > 0) AS retrying,
    count(*) FILTER (WHERE s.blocked) AS blocked,
    count(*) FILTER (WHERE s.state = {{state.processing}} AND s.lease_end > c.now) AS running,
    count(*) FILTER (WHERE s.state = {{state.processing}} AND s.lease_end <= c.now) AS lease_expired,
    count(*) FILTER (WHERE s.state = {{state.settling}} AND s.outcome = {{outcome.completed}}) AS completed,
    count(*) FILTER (WHERE s.state = {{state.settling}} AND s.outcome = {{outcome.dead}}) AS dead,
    min(s.ready_time) FILTER (WHERE s.unblocked AND s.ready_time <= c.now
        AND (s.expire_time IS NULL OR s.expire_time > c.now)) AS oldest_ready,
    min(s.ready_time) FILTER (WHERE s.blocked AND s.stage = {{stage.waiting}} AND s.ready_time <= c.now
        AND (s.expire_time IS NULL OR s.expire_time > c.now)) AS oldest_member,
    min(s.claim_time) FILTER (WHERE s.state = {{state.processing}} AND s.lease_end > c.now) AS oldest_claim

-- part: count_page condition order
-- Returns a core.Page for the first :limit live messages of queue :queue_id that meet the condition.
WITH c AS MATERIALIZED (SELECT clock_timestamp() AS now)
SELECT count(*) AS scanned, min(s.position) / 4 AS first_id, max(s.position) / 4 AS last_id,
    min(s.priority)::bigint - 1 AS next_priority,
    {{count_columns}}
FROM c CROSS JOIN (
    SELECT {{count_rows}}
    FROM queuebox.message m
    WHERE m.queue_id = :queue_id::bigint AND {{$condition}}
    ORDER BY {{$order}} LIMIT :limit::bigint
) s

-- name: count_live
-- Counts a queue's first live messages by position. No count takes locks.
-- Index: message_pkey.
{{count_page "m.position > 0" "m.position"}}

-- name: count_ready
-- Counts the first ready or leased messages in claim order, starting at the given priority.
-- Index: message_ready.
{{count_page (print "m.stage = " stage.ready " AND m.priority <= :max_priority::integer") "m.priority DESC, m.ready_time, m.position"}}

-- name: count_delayed
-- Counts the first delayed messages, starting with those whose delay has ended.
-- Index: message_delayed.
{{count_page (print "m.stage = " stage.delayed) "m.ready_time, m.position"}}

-- name: count_parked
-- Counts up to :limit waiting, deferred and parked messages. Those with ordering keys are indexed
-- only by key, so this reads the first :limit keys, and reports a full page if the queue may have
-- more.
-- Indexes: message_waiting, message_deferred, message_callback, ordering_key_name_key,
-- message_parked.
WITH c AS MATERIALIZED (SELECT clock_timestamp() AS now),
k AS MATERIALIZED (
    SELECT o.key_id FROM queuebox.ordering_key o WHERE o.queue_id = :queue_id::bigint
    ORDER BY o.name LIMIT :limit::bigint
)
SELECT greatest(count(*), (SELECT count(*) FROM k)) AS scanned, min(s.position) / 4 AS first_id, max(s.position) / 4 AS last_id,
    min(s.priority)::bigint - 1 AS next_priority,
    {{count_columns}}
FROM c CROSS JOIN (
    (SELECT {{count_rows}}
        FROM queuebox.message m WHERE m.queue_id = :queue_id::bigint AND m.stage = {{stage.waiting}}
        ORDER BY m.group_key, m.priority DESC, m.ready_time LIMIT :limit::bigint)
    UNION ALL
    (SELECT {{count_rows}}
        FROM queuebox.message m WHERE m.queue_id = :queue_id::bigint AND m.stage = {{stage.deferred}}
        ORDER BY m.group_key, m.ready_time LIMIT :limit::bigint)
    UNION ALL
    (SELECT {{count_rows}} {{waiting_callbacks}})
    UNION ALL
    SELECT p.* FROM k CROSS JOIN LATERAL (
        SELECT {{count_rows}}
        FROM queuebox.message m WHERE m.key_id = k.key_id AND {{in_line}}
        ORDER BY m.position LIMIT :limit::bigint
    ) p
    LIMIT :limit::bigint
) s

-- part: waiting_callbacks
-- The clauses that select the first :limit waiting callbacks m of queue :queue_id.
FROM queuebox.message m WHERE m.queue_id = :queue_id::bigint AND m.after_batch IS NOT NULL
        ORDER BY m.after_batch, m.position LIMIT :limit::bigint

-- part: completed_cutoff
-- The time after which the completed messages that queue q retains have finished.
statement_timestamp() - q.completed_retention_us * interval '1 microsecond'

-- part: dead_cutoff
coalesce(statement_timestamp() - nullif(q.dead_retention_us, 0) * interval '1 microsecond', '-infinity')

-- name: count_queue
-- Counts the retained completed and dead messages of queue :queue_id, and the rows that await
-- ingestion, each up to its limit. Returns no row if the queue does not exist.
-- Indexes: queue_pkey, completed_finish, dead_finish, incoming_queue.
SELECT clock_timestamp() AS now,
    (SELECT count(*) FROM (
        SELECT 1 FROM queuebox.completed c
        WHERE c.queue_id = q.queue_id AND c.finish_time > '-infinity' AND c.finish_time > {{completed_cutoff}}
        ORDER BY c.finish_time LIMIT :completed_limit::bigint
    ) s) AS completed,
    (SELECT count(*) FROM (
        SELECT 1 FROM queuebox.dead d
        WHERE d.queue_id = q.queue_id AND d.state = {{state.dead}} AND d.finish_time > '-infinity'
          AND d.finish_time > {{dead_cutoff}}
        ORDER BY d.finish_time LIMIT :dead_limit::bigint
    ) s) AS dead,
    waiting.*
FROM queuebox.queue q
CROSS JOIN LATERAL (
    SELECT count(*) AS incoming, min(s.create_time) AS oldest_incoming
    FROM (
        SELECT i.create_time FROM queuebox.incoming i
        WHERE i.queue = q.name AND {{is_waiting}}
        ORDER BY i.seq LIMIT :incoming_limit::bigint
    ) s
) waiting
WHERE q.queue_id = :queue_id::bigint

-- part: end_id table direction
(SELECT m.position / 4 FROM queuebox.{{$table}} m WHERE m.queue_id = q.queue_id ORDER BY m.position {{$direction}} LIMIT 1)

-- part: end_of_table direction
CASE :table::text WHEN 'message' THEN {{end_id "message" $direction}}
        WHEN 'completed' THEN {{end_id "completed" $direction}}
        ELSE {{end_id "dead" $direction}} END

-- name: count_extent
-- Returns a core.Extent for a queue's rows in :table.
-- Indexes: queue_pkey, message_pkey, completed_pkey, dead_pkey.
SELECT q.max_messages,
    {{end_of_table "ASC"}} AS first_id,
    {{end_of_table "DESC"}} AS last_id
FROM queuebox.queue q
WHERE q.queue_id = :queue_id::bigint

-- part: probes table columns
-- The rows s of queue :queue_id that have the :ids, with the number u.list of each id's list.
(SELECT unnest(:lists::bigint[]) AS list, unnest(:ids::bigint[]) AS id) u
CROSS JOIN LATERAL (
    SELECT {{$columns}}
    FROM queuebox.{{$table}} m
    WHERE m.queue_id = :queue_id::bigint AND m.position BETWEEN 4 * u.id AND 4 * u.id + 3
    ORDER BY m.position LIMIT 1
) s

-- name: count_sample_live
-- Counts a queue's live messages in each list of ids that has any.
-- Index: message_pkey.
WITH c AS MATERIALIZED (SELECT clock_timestamp() AS now)
SELECT u.list, {{count_columns}}
FROM c CROSS JOIN {{probes "message" count_rows}}
GROUP BY u.list

-- name: count_sample_completed
-- Like count_sample_live, for retained completed messages.
-- Indexes: queue_pkey, completed_pkey.
SELECT u.list, count(*) AS completed, 0::bigint AS dead
FROM {{probes "completed" "m.finish_time"}}
WHERE s.finish_time > (SELECT {{completed_cutoff}} FROM queuebox.queue q WHERE q.queue_id = :queue_id)
GROUP BY u.list

-- name: count_sample_dead
-- Like count_sample_live, for retained dead messages.
-- Indexes: queue_pkey, dead_pkey.
SELECT u.list, 0::bigint AS completed, count(*) AS dead
FROM {{probes "dead" "m.state, m.finish_time"}}
WHERE s.state = {{state.dead}}
  AND s.finish_time > (SELECT {{dead_cutoff}} FROM queuebox.queue q WHERE q.queue_id = :queue_id)
GROUP BY u.list

-- name: key_pending
-- Reports whether the ordering key :name has a pending message.
-- Indexes: ordering_key_name_key, message_head, message_parked.
SELECT EXISTS (
    SELECT 1
    FROM (SELECT k.key_id, k.first_position FROM queuebox.ordering_key k
        WHERE k.queue_id = :queue_id::bigint AND k.name = :name::text COLLATE "C" LIMIT 1) k
    CROSS JOIN LATERAL (
        (SELECT m.state FROM queuebox.message m WHERE {{of_key "k"}} AND {{is_head "m"}} ORDER BY m.position LIMIT 1)
        UNION ALL
        (SELECT m.state FROM queuebox.message m WHERE {{of_key "k"}} AND {{in_line}} ORDER BY m.position LIMIT 1)
    ) m
    WHERE m.state = {{state.pending}}
)

-- part: sample_columns
-- The columns of live message m, in the order that sqlrows.Sampler scans them.
m.position, m.create_time, m.state,
    m.priority, m.ready_time, m.worker_id, m.claim_time, m.lease_end, 1000 * m.lease_ms::bigint

-- name: sample_ready
-- Returns a queue's first ready or leased messages in claim order, starting at the given priority.
-- Takes no locks.
-- Index: message_ready.
SELECT {{sample_columns}}
FROM queuebox.message m
WHERE m.queue_id = :queue_id::bigint AND m.stage = {{stage.ready}} AND m.priority <= :max_priority::integer
ORDER BY m.priority DESC, m.ready_time, m.position LIMIT :limit::bigint

-- name: sample_delayed
-- Returns a queue's first delayed messages, including those whose delay has ended. It considers the
-- next deferred member of each of the groups that wake first. Takes no locks.
-- Indexes: message_delayed, ordering_key_turn, message_deferred.
(SELECT {{sample_columns}}
    FROM queuebox.message m
    WHERE m.queue_id = :queue_id::bigint AND m.stage = {{stage.delayed}}
    ORDER BY m.ready_time, m.position LIMIT :limit::bigint)
UNION ALL
SELECT d.* FROM (
    SELECT k.queue_id, CASE WHEN {{is_group "k"}} THEN substr(k.name, 2) END AS group_key FROM queuebox.ordering_key k
    WHERE k.queue_id = :queue_id::bigint AND k.wake_time IS NOT NULL
    ORDER BY k.wake_time LIMIT :limit::bigint
) g CROSS JOIN LATERAL (
    SELECT {{sample_columns}}
    FROM queuebox.message m
    WHERE {{of_group "g"}} AND m.stage = {{stage.deferred}} AND m.ready_time > statement_timestamp()
    ORDER BY m.ready_time, m.position LIMIT 1
) d
ORDER BY ready_time, position LIMIT :limit::bigint

-- name: sample_callbacks
-- Returns some of a queue's waiting callbacks. Takes no locks.
-- Index: message_callback.
SELECT m.position, m.create_time, m.after_batch {{waiting_callbacks}}

-- name: sample_keys
-- Returns a queue's first ordering keys by name. Each row has the ready time of the first parked
-- message. It also describes the key's head, or else the dead message that blocks it. Takes no locks.
-- Indexes: ordering_key_name_key, message_parked, message_head, dead_pkey.
SELECT k.name,
    (SELECT m.ready_time FROM queuebox.message m WHERE m.key_id = k.key_id AND {{in_line}} ORDER BY m.position LIMIT 1),
    coalesce(h.position, d.position), coalesce(h.create_time, d.create_time), coalesce(h.state, d.state), h.ready_time
FROM (
    -- The two ranges omit the names of groups.
    (SELECT o.key_id, o.name, o.blocked_by FROM queuebox.ordering_key o WHERE o.queue_id = :queue_id::bigint
        AND o.name < chr(29)
        ORDER BY o.name LIMIT :limit::bigint)
    UNION ALL
    (SELECT o.key_id, o.name, o.blocked_by FROM queuebox.ordering_key o WHERE o.queue_id = :queue_id::bigint
        AND o.name >= chr(30)
        ORDER BY o.name LIMIT :limit::bigint)
    LIMIT :limit::bigint
) k
LEFT JOIN LATERAL (
    SELECT m.position, m.create_time, m.state, m.ready_time FROM queuebox.message m
    WHERE m.key_id = k.key_id AND {{is_head "m"}} LIMIT 1
) h ON true
LEFT JOIN LATERAL (
    SELECT x.position, x.create_time, x.state FROM queuebox.dead x
    WHERE x.queue_id = :queue_id AND x.position = k.blocked_by LIMIT 1
) d ON d.state = {{state.dead}}
