-- The statements that each engine writes in its own way. See package sqlengine for the others.

-- name: message_insert
-- Inserts messages and returns their ids in no particular order. ORDER BY makes the IDENTITY values
-- follow the input order. The payloads are concatenated in @payloads, so that they need no encoding
-- and the statement text is constant.
--
-- The subquery blocks the deletion of the queue until the transaction ends (I3). If the queue is
-- already deleted, the insert violates NOT NULL on queue_id.
INSERT INTO queuebox.message (queue_id, stage, neg_priority, ready_time, create_time, expire_time, key_id, max_attempts,
    limit_base, payload_bytes, wire_bytes, idempotency_key, {{content_columns}}, payload, group_key, after_batch, waits_for)
OUTPUT inserted.id
SELECT (SELECT g.queue_id FROM queuebox.queue_guard AS g WITH (REPEATABLEREAD, ROWLOCK, FORCESEEK, INDEX (queue_guard_id))
    WHERE g.queue_id = j.queue_id),
    j.stage, j.neg_priority, j.ready_time, j.create_time, j.expire_time, j.key_id, j.max_attempts,
    j.limit_base, j.payload_bytes, j.wire_bytes, COALESCE(CAST(j.idempotency_key AS varbinary(255)), 0x), {{content_columns "j"}},
    SUBSTRING(@payloads, j.payload_start, j.payload_bytes),
    CASE WHEN j.grouped = 1 THEN COALESCE(CAST(j.group_key AS varbinary(255)), 0x) END,
    CAST(j.after_batch AS varbinary(255)), j.waits_for
FROM OPENJSON(@list) WITH (i int '$[0]', queue_id bigint '$[1]', stage tinyint '$[2]', neg_priority bigint '$[3]',
    ready_time datetime2(6) '$[4]', create_time datetime2(6) '$[5]', expire_time datetime2(6) '$[6]',
    key_id bigint '$[7]', max_attempts int '$[8]', payload_start bigint '$[9]', payload_bytes int '$[10]',
    wire_bytes bigint '$[11]', idempotency_key varbinary(max) '$[12]', group_key varbinary(max) '$[14]', waits_for tinyint '$[15]',
    limit_base int '$[16]', grouped bit '$[17]', after_batch varbinary(max) '$[18]'
    {{- range $i, $c := fields content_columns}},
    {{index $c 0}} nvarchar(max) '$[13][{{$i}}]'{{end}}) AS j
ORDER BY j.i;

-- name: idempotency_add_last
-- Inserts the idempotency key of the message that the preceding statement of the same batch
-- inserted. That message has no ordering key, so its position is twice its id. The statement
-- violates the primary key if another transaction has inserted the key in the meantime.
INSERT INTO queuebox.idempotency_key (queue_id, name, position, create_time, content_hash)
VALUES (@queue_id, @name, 2 * CAST(SCOPE_IDENTITY() AS bigint), {{now}}, CAST(@content_hash AS binary(32)));
SELECT @@ROWCOUNT AS changed;

-- name: claim_poll
-- Checks for claimable messages before a claim opens a transaction. Returns:
--   - the database time and the queue's settings
--   - the earliest ready time of a delayed message
--   - the priority and ready time of the first claimable message in a range of priorities,
--     omitting messages with @neg_priority that are before the scan cursor, @ready_time
--   - how many of @claim_ids already have a claim_call row (C14)
-- Leaves no rows locked. Skips locked messages, as the claim would. It waits for an uncommitted
-- claim_call row, because that request may hold the messages that were skipped.
SELECT {{now}} AS now, q.paused, q.max_in_flight, q.max_claims_per_second, COALESCE(q.max_attempt_us, 0) AS max_attempt_us,
    q.max_attempts,
    n.ready_time AS next_ready, f.neg_priority, f.ready_time,
    (SELECT COUNT(*) FROM OPENJSON(@claim_ids) WITH (claim_id uniqueidentifier '$[0]') AS j
        INNER LOOP JOIN queuebox.claim_call AS c {{seek "claim_call_pk" "wait"}}
            ON c.queue_id = @queue_id AND c.claim_id = j.claim_id) AS known
FROM queuebox.queue AS q WITH (NOLOCK)
OUTER APPLY (
    SELECT TOP (1) d.ready_time
    FROM queuebox.message AS d WITH (READPAST, READCOMMITTEDLOCK, INDEX (message_delayed))
    WHERE d.queue_id = @queue_id AND d.stage = {{stage.delayed}}
    ORDER BY d.ready_time, d.id
) AS n
OUTER APPLY (
    SELECT TOP (1) m.neg_priority, m.ready_time
    FROM (
    {{ready_range 1 "skip" "m.neg_priority >= @first_neg_priority AND m.neg_priority < @neg_priority"}}
    UNION ALL
    {{ranges_from_cursor 1 "skip"}}
    ) AS m
    ORDER BY m.neg_priority, m.ready_time, m.id
) AS f
WHERE q.queue_id = @queue_id;

-- name: claim_lease
-- Leases the listed messages, each with its own token, lease length and worker id. The caller has
-- locked them with claim_lock or claim_due. Apart from sweep_time, the only indexed column that
-- changes is the stage of a delayed message. The clock is read once, so that a lease ends exactly
-- its length after the claim time.
-- Fence: the new token keeps every earlier claim on the message from passing the token check.
DECLARE @claim_time datetime2(6) = {{now}};
UPDATE m
SET state = {{state.processing}}, stage = {{stage.ready}}, token = j.token,
    lease_end = DATEADD(microsecond, CAST(j.lease_us % 1000000 AS int),
        DATEADD(second, CAST(j.lease_us / 1000000 AS int), @claim_time)),
    lease_us = j.lease_us, claim_time = @claim_time, worker_id = j.worker_id, attempt = m.attempt + 1,
    max_attempts = {{next_limit "j.queue_limit"}}
FROM OPENJSON(@list) WITH (id bigint '$[0]', token uniqueidentifier '$[1]', lease_us bigint '$[2]',
    worker_id nvarchar(255) '$[3]', queue_limit int '$[4]') AS j
INNER LOOP JOIN queuebox.message AS m WITH (ROWLOCK, FORCESEEK, INDEX (message_id)) ON m.id = j.id
WHERE m.stage < {{stage.parked}} AND m.state IN ({{state.pending}}, {{state.processing}});
SELECT @@ROWCOUNT AS changed;

-- name: renew
-- Sets the lease of each listed claim to end lease_us microseconds from now (R1, R4). If lease_us
-- is 0, the claim's previous lease length is used, capped at max_us. The caller has locked the rows
-- in an earlier statement (S13). If max_attempt_us is positive, the lease is not extended beyond
-- the claim time plus that duration (R8).
UPDATE m
SET lease_end = CASE WHEN j.max_attempt_us = 0 OR e.wanted <= e.deadline OR e.wanted <= m.lease_end THEN e.wanted
        WHEN e.deadline > m.lease_end THEN e.deadline ELSE m.lease_end END,
    lease_us = l.lease_us{{if eq . "checkpoint"}},
    {{save_checkpoint}}{{end}}
FROM {{renewal_list (print .)}}
INNER LOOP JOIN queuebox.message AS m WITH (ROWLOCK, FORCESEEK, INDEX (message_id)) ON m.id = j.id
CROSS APPLY (SELECT CASE WHEN j.lease_us > 0 THEN j.lease_us
    WHEN j.max_us > 0 AND j.max_us < m.lease_us THEN j.max_us
    ELSE m.lease_us END AS lease_us) AS l
CROSS APPLY (SELECT DATEADD(microsecond, CAST(l.lease_us % 1000000 AS int),
        DATEADD(second, CAST(l.lease_us / 1000000 AS int), {{now}})) AS wanted,
    DATEADD(microsecond, CAST(j.max_attempt_us % 1000000 AS int),
        DATEADD(second, CAST(j.max_attempt_us / 1000000 AS int), m.claim_time)) AS deadline) AS e
-- Fence: id (in the join), state, token and lease, on a row that is already locked.
WHERE m.queue_id = j.queue_id
  AND m.state = {{state.processing}}
  AND m.token = j.token
  AND m.lease_end > {{now}};
SELECT @@ROWCOUNT AS changed;

-- part: head_of key columns
-- Selects columns of the head o of an ordering key. The conditions are the filter of message_head,
-- and ordering by id would make the optimizer prefer another index.
SELECT TOP (1) {{$columns}} FROM queuebox.message AS o {{seek "message_head" "dirty"}}
    WHERE o.key_id = {{$key}} AND o.key_id IS NOT NULL AND o.waits_for < {{waits.key}}
    ORDER BY o.key_id

-- name: key_status
-- Returns, for each listed ordering key:
--   - the position of the dead message that blocked it, and whether that block still applies
--   - its head, and whether the head has no active lease
--   - its first parked message
--   - whether a message has yet to replace older ones
-- Never waits for locks. The caller must lock the ordering key first, or lock it later and recheck
-- the result. Adding, finishing or parking a message requires that lock, but claiming one does not.
-- A concurrent claim can cause two harmless errors:
--   - The head is reported as having no lease. key_heads then skips its locked row.
--   - The head is missed. The unique index message_head then rejects a second head, and
--     key_delete keeps the ordering key.
SELECT k.key_id, k.queue_id, k.blocked_by,
    CAST(CASE WHEN k.blocked_by IS NOT NULL
        AND EXISTS (SELECT 1 FROM queuebox.queue AS q WITH (NOLOCK, FORCESEEK, INDEX (queue_key))
            WHERE q.queue_id = k.queue_id AND q.ordering_mode = {{ordering.block_on_dead}})
        AND EXISTS (SELECT 1 FROM queuebox.dead AS d WITH (NOLOCK, FORCESEEK, INDEX (dead_id))
            WHERE d.id = k.blocked_by / 2 AND d.state = {{state.dead}}) THEN 1 ELSE 0 END AS bit) AS blocked,
    h.id AS head,
    CAST(CASE WHEN h.id IS NULL THEN 0
        WHEN NOT EXISTS (SELECT 1 FROM queuebox.message AS o WITH (READPAST, READCOMMITTEDLOCK, FORCESEEK, INDEX (message_id))
            WHERE o.id = h.id AND (o.state = {{state.settling}} OR (o.state = {{state.processing}}
                AND o.lease_end > {{now}}))) THEN 1
        ELSE 0 END AS bit) AS pending,
    p.id AS parked,
    CASE WHEN k.replacing IS NULL THEN 0 ELSE 1 END AS replacing
FROM OPENJSON(@list) WITH (key_id bigint '$[0]') AS j
INNER LOOP JOIN queuebox.ordering_key AS k WITH (NOLOCK, FORCESEEK, INDEX (ordering_key_key)) ON k.key_id = j.key_id
OUTER APPLY ({{head_of "k.key_id" "o.id"}}) AS h
OUTER APPLY (SELECT TOP (1) m.id FROM queuebox.message AS m WITH (NOLOCK, FORCESEEK, INDEX (message_key))
    WHERE m.key_id = k.key_id AND m.key_id IS NOT NULL AND m.waits_for = {{waits.key}} ORDER BY m.id) AS p;

-- name: limit_add
-- Creates the row that holds the state of a queue's concurrency and rate limits, if it does not
-- exist. HOLDLOCK prevents a concurrent insert until the transaction ends.
-- Index: claim_limit_queue.
INSERT INTO queuebox.claim_limit (queue_id, in_flight, set_time, fill_time)
SELECT @queue_id, @in_flight, {{now}}, {{now}}
WHERE NOT EXISTS (
    SELECT 1 FROM queuebox.claim_limit AS l WITH (UPDLOCK, HOLDLOCK, ROWLOCK) WHERE l.queue_id = @queue_id);
SELECT @@ROWCOUNT AS changed;

-- name: explain_message
-- Returns the data that explains why a live message cannot be claimed at @now: its stage (ready,
-- delayed or parked), the head of its ordering key and any dead message that blocks the key.
-- Returns no row if the message is not live. Takes no locks. The result may include uncommitted
-- changes.
SELECT m.stage, m.state, {{stop_requested}} AS cancel_requested, m.neg_priority, m.ready_time,
    CASE WHEN m.waits_for = {{waits.key}} THEN h.id END AS head,
    CASE WHEN m.waits_for <> {{waits.key}} THEN NULL WHEN h.state = {{state.settling}} THEN {{state.processing}} ELSE h.state END AS head_state,
    CASE WHEN m.waits_for = {{waits.key}} AND q.ordering_mode = {{ordering.block_on_dead}} THEN (
        SELECT k.blocked_by FROM queuebox.ordering_key AS k WITH (NOLOCK, FORCESEEK, INDEX (ordering_key_key))
        INNER JOIN queuebox.dead AS d WITH (NOLOCK, FORCESEEK, INDEX (dead_id)) ON d.id = k.blocked_by / 2
        WHERE k.key_id = m.key_id AND d.state = {{state.dead}} AND k.blocked_by < m.id * 2 + 1) END AS blocked_by,
    CAST(CASE WHEN m.stage < {{stage.parked}} AND m.ready_time <= @now AND (m.state = {{state.pending}}
        OR (m.state = {{state.processing}} AND m.lease_end <= @now))
        THEN 1 ELSE 0 END AS bit) AS ready
FROM queuebox.message AS m WITH (NOLOCK)
INNER JOIN queuebox.queue AS q WITH (NOLOCK, FORCESEEK, INDEX (queue_key)) ON q.queue_id = m.queue_id
OUTER APPLY ({{head_of "m.key_id" "o.id, o.state"}}) AS h
WHERE m.id = @id AND m.queue_id = @queue_id;

-- name: sample_keys
-- Returns a queue's first ordering keys by name. Each row has the ready time of the first parked
-- message. It also describes the key's head, or else the dead message that blocks the key. Takes no
-- locks. The result may include uncommitted changes.
SELECT sampled.name,
    (SELECT TOP (1) m.ready_time FROM queuebox.message AS m WITH (NOLOCK, FORCESEEK, INDEX (message_key))
        WHERE m.key_id = sampled.key_id AND m.key_id IS NOT NULL AND m.waits_for = {{waits.key}} ORDER BY m.id) AS next_ready,
    COALESCE(h.id, d.id) * 2 + 1 AS head, COALESCE(h.create_time, d.create_time) AS create_time,
    COALESCE(h.state, d.state) AS state, h.ready_time
FROM (SELECT TOP (@limit) k.key_id, k.name, k.blocked_by
    FROM queuebox.ordering_key AS k WITH (NOLOCK, INDEX (ordering_key_name))
    WHERE k.queue_id = @queue_id AND NOT ({{is_group "k.name"}}) ORDER BY k.name) AS sampled
OUTER APPLY ({{head_of "sampled.key_id" "o.id, o.create_time, o.state, o.ready_time"}}) AS h
LEFT JOIN queuebox.dead AS d WITH (NOLOCK, FORCESEEK, INDEX (dead_id)) ON d.id = sampled.blocked_by / 2
    AND d.state = {{state.dead}};

-- name: sweep_queues
-- Lists the queues that have messages that are undeliverable at :now, each with the earliest
-- sweep_time. Takes no locks.
-- Index: message_sweep, once per queue.
SELECT q.queue_id, o.earliest
FROM queuebox.queue AS q {{hint "dirty"}}
CROSS APPLY (
    SELECT TOP (1) m.sweep_time AS earliest
    FROM queuebox.message AS m {{scan "message_sweep" "dirty"}}
    WHERE m.queue_id = q.queue_id AND m.sweep_time <= @now
    ORDER BY m.sweep_time
) AS o;

-- name: retain_completed_oldest
-- Lists the queues that have completed messages past retention, with the time of the oldest one.
-- Takes no locks on the completed table.
-- Index: completed_finish, once per queue.
SELECT q.queue_id, o.oldest
FROM queuebox.queue AS q {{hint "snapshot"}}
CROSS APPLY (
    SELECT TOP (1) m.finish_time AS oldest
    FROM queuebox.completed AS m WITH (NOLOCK, FORCESEEK, INDEX (completed_finish))
    WHERE m.queue_id = q.queue_id
    ORDER BY m.finish_time
) AS o
WHERE o.oldest <= DATEADD(microsecond, -CAST(q.completed_retention_us % 1000000 AS int),
    DATEADD(second, -CAST(q.completed_retention_us / 1000000 AS int), {{now}}));

-- name: retain_dead_oldest
-- Lists the queues that have dead messages past retention, with the time of the oldest one. Takes
-- no locks on the dead table.
-- Index: dead_finish, once per queue.
SELECT q.queue_id, o.oldest
FROM queuebox.queue AS q {{hint "snapshot"}}
CROSS APPLY (
    SELECT TOP (1) m.finish_time AS oldest
    FROM queuebox.dead AS m WITH (NOLOCK, FORCESEEK, INDEX (dead_finish))
    WHERE m.queue_id = q.queue_id AND m.state = {{state.dead}}
    ORDER BY m.finish_time
) AS o
WHERE q.dead_retention_us > 0 AND o.oldest <= DATEADD(microsecond, -CAST(q.dead_retention_us % 1000000 AS int),
    DATEADD(second, -CAST(q.dead_retention_us / 1000000 AS int), {{now}}));

-- name: retain_cancelled_oldest
-- Lists the queues that have cancelled messages past retention, with the time of the oldest one.
-- Takes no locks on the dead table.
-- Index: dead_finish, once per queue.
SELECT q.queue_id, o.oldest
FROM queuebox.queue AS q {{hint "snapshot"}}
CROSS APPLY (
    SELECT TOP (1) m.finish_time AS oldest
    FROM queuebox.dead AS m WITH (NOLOCK, FORCESEEK, INDEX (dead_finish))
    WHERE m.queue_id = q.queue_id AND m.state = {{state.cancelled}}
    ORDER BY m.finish_time
) AS o
WHERE o.oldest <= DATEADD(microsecond, -CAST(q.completed_retention_us % 1000000 AS int),
    DATEADD(second, -CAST(q.completed_retention_us / 1000000 AS int), {{now}}));

-- name: retain_history_oldest
-- Lists the queues that have settlement records past retention, with the time of the oldest one.
-- Takes no locks on the settlement table.
-- Index: settlement_time, once per queue.
SELECT q.queue_id, o.oldest
FROM queuebox.queue AS q {{hint "snapshot"}}
CROSS APPLY (
    SELECT TOP (1) m.settle_time AS oldest
    FROM queuebox.settlement AS m WITH (NOLOCK, FORCESEEK, INDEX (settlement_time))
    WHERE m.queue_id = q.queue_id
    ORDER BY m.settle_time
) AS o
WHERE o.oldest <= DATEADD(microsecond, -CAST(q.completed_retention_us % 1000000 AS int),
    DATEADD(second, -CAST(q.completed_retention_us / 1000000 AS int), {{now}}))
    AND o.oldest <= DATEADD(second, -600, {{now}});

-- part: filter
-- The conditions of core.Prefilter on the reason code, error, worker and create time of message m.
-- Text is compared as varbinary because = ignores trailing spaces. CHARINDEX uses the column's
-- binary collation.
(@reason_codes IS NULL OR EXISTS (
        SELECT 1 FROM OPENJSON(@reason_codes) WITH (code nvarchar(255) '$[0]') AS j
        WHERE CAST(j.code AS varbinary(510)) = CAST(m.reason_code AS varbinary(510))))
    AND (@error_contains IS NULL OR CHARINDEX(@error_contains, m.last_error) > 0)
    AND (@worker_id IS NULL OR CAST(m.worker_id AS varbinary(510)) = CAST(@worker_id AS varbinary(510)))
    AND (@min_create_time IS NULL OR m.create_time >= @min_create_time)
    AND (@max_create_time IS NULL OR m.create_time < @max_create_time)
