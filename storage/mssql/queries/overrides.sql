-- Replacements for statements of package sqlengine. Most exist because a read may wait for a
-- writer on SQL Server.

-- part: claimable_from_cursor access
-- T-SQL cannot compare rows, and an OR condition may filter the index instead of seeking it, so the
-- cursor's priority and the later ones are separate ranges. A claim locks up to @limit rows of each.
-- No other claim skips the surplus, because a queue's claims run one at a time.
FROM (
    {{ranges_from_cursor "@limit" $access}}
) AS m

-- part: candidate_keyed
m.keyed

-- part: ranges_from_cursor n access
{{ready_range $n $access "m.neg_priority = @neg_priority AND m.ready_time >= @ready_time"}}
    UNION ALL
    {{ready_range $n $access "m.neg_priority > @neg_priority AND m.neg_priority <= @last_neg_priority"}}

-- part: ready_range n access bounds
-- The first n claimable messages in one range of message_ready.
{{$columns := "m.id, m.neg_priority, m.ready_time, m.payload_bytes, m.wire_bytes, m.state, m.attempt, m.lease_end, m.worker_id" -}}
SELECT {{$columns}}, m.keyed FROM (
        SELECT TOP ({{$n}}) {{$columns}},
            {{keyed}} AS keyed
        FROM queuebox.message AS m {{scan "message_ready" $access}}
        WHERE m.queue_id = @queue_id AND m.stage = {{stage.ready}} AND {{$bounds}}
      AND {{claimable}}
        ORDER BY m.neg_priority, m.ready_time, m.id) AS m

-- part: inherits_batch
-- A skipping read of the row itself would omit a committed member while it is being refused or
-- retried. Neither changes whether it has inherited its batch.
EXISTS (SELECT 1 FROM queuebox.incoming AS f {{seek "incoming_pk" "dirty"}}
        WHERE f.id = i.id AND {{has_inherited_batch "f.flow"}})

-- name: diagnose_live
-- Looks up each listed claim in the message table, so that the caller can explain why an operation
-- on the claim was rejected. Returns the message's state, its settlement mark and whether its token
-- matches the claim's. The statement never waits. If another transaction is writing a row, it
-- reports the row as locked instead.
SELECT j.i, o.create_time, {{keyed | replace `\bm\.` "o."}} AS keyed,
    CAST(CASE WHEN m.id IS NULL THEN 1 ELSE 0 END AS bit) AS locked,
    COALESCE(m.state, {{state.pending}}) AS state, CAST(CASE WHEN m.token = j.token THEN 1
        ELSE 0 END AS bit) AS token_matches,
    COALESCE(m.attempt, 0) AS attempt, m.outcome, m.mark_action, m.mark_dead_reason, m.settle_time, m.mark_delay_us
FROM OPENJSON(@list) WITH (i int '$[0]', queue_id bigint '$[1]', id bigint '$[2]', token uniqueidentifier '$[3]') AS j
INNER LOOP JOIN queuebox.message AS o WITH (NOLOCK, FORCESEEK, INDEX (message_id))
    ON o.id = j.id AND o.queue_id = j.queue_id
LEFT OUTER LOOP JOIN queuebox.message AS m WITH (READPAST, READCOMMITTEDLOCK, FORCESEEK, INDEX (message_id))
    ON m.id = j.id
OPTION (FORCE ORDER);

-- name: key_delete
-- Deletes unused ordering keys. The caller has locked the keys. The statement checks again that a
-- key has no messages, because key_status can miss a message that is being claimed (O1).
--
-- group_status misses a member whose deletion has not committed. If that rolled back, nothing would
-- admit a member without a group. Its writer needs the group next, so the check must not wait.
DELETE k
FROM OPENJSON(@list) WITH (key_id bigint '$[0]') AS j
INNER LOOP JOIN queuebox.ordering_key AS k WITH (ROWLOCK, FORCESEEK, INDEX (ordering_key_key)) ON k.key_id = j.key_id
WHERE NOT EXISTS (SELECT 1 FROM queuebox.message AS o WITH (NOLOCK, FORCESEEK, INDEX (message_key))
    WHERE o.key_id = k.key_id AND o.key_id IS NOT NULL)
  AND CASE WHEN NOT ({{is_group "k.name"}}) THEN 0
    WHEN EXISTS (SELECT 1 {{members waits.slot "no_wait"}}) THEN 1
    WHEN EXISTS (SELECT 1 {{members waits.time "no_wait"}}) THEN 1
    ELSE 0 END = 0;
SELECT @@ROWCOUNT AS changed;

-- name: limit_slots
-- Returns a queue's claim_slot rows, each of which tracks one lease for the max_in_flight limit.
-- The held column is 2 if the slot's message is leased or has a settlement mark, 1 if its lease
-- appears to have expired, and 0 if the slot is free. The caller has locked the queue's claim_limit
-- row. A locked message counts as leased, so the batch never waits for a client transaction.
--
-- The three reads of a message are separate statements, because their order matters. The first
-- skips a locked row, the second finds it, and the third waits for a row that a replica is deleting.
DECLARE @slots TABLE (slot int NOT NULL PRIMARY KEY, id bigint NOT NULL, held int NULL, lease_end datetime2(6) NULL);
DECLARE @gone TABLE (slot int NOT NULL PRIMARY KEY, id bigint NOT NULL);
INSERT INTO @slots (slot, id, held, lease_end)
SELECT s.slot, s.id,
    CASE WHEN m.state = {{state.settling}} THEN 2
        WHEN m.state = {{state.processing}} AND m.lease_end > {{now}} THEN 2
        WHEN m.state = {{state.processing}} THEN 1
        WHEN m.id IS NOT NULL THEN 0 END,
    CASE m.state WHEN {{state.processing}} THEN m.lease_end END
FROM queuebox.claim_slot AS s {{seek "claim_slot_pk" "held"}}
{{left_join}} queuebox.message AS m {{seek "message_pk" "skip"}} ON m.id = s.id
WHERE s.queue_id = @queue_id;
INSERT INTO @gone (slot, id)
SELECT s.slot, s.id
FROM @slots AS s
{{left_join}} queuebox.message AS d {{seek "message_pk" "dirty"}} ON d.id = s.id
WHERE s.held IS NULL AND d.id IS NULL;
DELETE g
FROM @gone AS g
{{join}} queuebox.message AS m {{seek "message_pk" "wait"}} ON m.id = g.id;
SELECT s.slot, s.id, CASE WHEN g.slot IS NULL THEN COALESCE(s.held, 2) ELSE 0 END AS held, s.lease_end
FROM @slots AS s
LEFT OUTER JOIN @gone AS g ON g.slot = s.slot;

-- name: queue_in_use
-- Returns whether a queue has an unfinished or dead message. HOLDLOCK stops a message from moving
-- into the table that the statement reads first, whichever that is.
SELECT CAST(CASE
    WHEN EXISTS (SELECT 1 FROM queuebox.message AS m WITH (HOLDLOCK, FORCESEEK, INDEX (message_queue))
        WHERE m.queue_id = @queue_id) THEN 1
    WHEN EXISTS (SELECT 1 FROM queuebox.dead AS d WITH (HOLDLOCK, FORCESEEK, INDEX (dead_finish))
        WHERE d.queue_id = @queue_id AND d.state = {{state.dead}}) THEN 1
    ELSE 0 END AS bit) AS in_use;

-- name: message_states
-- Returns the create time and committed API state of each listed message that is live, or finished
-- but still retained (E1). Each statement looks for the messages that the earlier ones missed.
--
-- A locked row with a settlement mark belongs to an open client transaction, so the message is still
-- processing. Any other writer is a replica, for which the batch waits. The message table is read
-- again at the end, because a concurrent redrive moves a row back to it.
DECLARE @rest TABLE (queue_id bigint NOT NULL, id bigint NOT NULL);
DECLARE @found TABLE (id bigint NOT NULL, create_time datetime2(6) NOT NULL, state int NOT NULL);
INSERT INTO @rest (queue_id, id)
SELECT j.queue_id, j.id FROM {{list "queue_id bigint, id bigint"}};
{{find_state "message" "skip" visible_state}};
{{find_state "message" "dirty" state.processing}}
WHERE m.state = {{state.settling}};
{{find_state "message" "wait" visible_state}};
{{find_state "completed" "wait" state.completed}}
{{join}} queuebox.queue AS q {{seek "queue_pk" "dirty"}} ON q.queue_id = m.queue_id
WHERE {{retained_completed}};
{{find_state "dead" "wait" "m.state"}}
{{join}} queuebox.queue AS q {{seek "queue_pk" "dirty"}} ON q.queue_id = m.queue_id
WHERE {{retained_dead}};
{{find_state "message" "wait" visible_state}};
SELECT f.id, f.create_time, f.state FROM @found AS f;

-- part: find_state table access state
-- Moves the messages m that are in a table from @rest to @found.
DELETE r
OUTPUT m.id, m.create_time, {{$state}} INTO @found (id, create_time, state)
FROM @rest AS r
{{join}} queuebox.{{$table}} AS m {{seek (print $table "_pk") $access}} ON m.id = r.id AND m.queue_id = r.queue_id

-- name: explain_ahead
-- Counts the claimable messages that precede the given message in claim order, up to 10,001.
-- Messages whose delay has elapsed at @now are included. Takes no locks. The result may include
-- uncommitted changes.
-- Indexes: message_ready, message_delayed.
SELECT COUNT(*) AS ahead FROM (
    SELECT TOP (10001) u.one FROM (
    {{messages_ahead}}
    ) AS u
) AS ahead

-- name: redrive_copy
-- The messages keep their ids. IDENTITY_INSERT requires ALTER permission on the table.
-- Indexes: primary keys.
SET IDENTITY_INSERT queuebox.message ON;
{{redrive_insert}}
OPTION (FORCE ORDER);
SELECT @@ROWCOUNT AS changed;
SET IDENTITY_INSERT queuebox.message OFF;

-- name: record_put
-- Creates or replaces a record. HOLDLOCK prevents a concurrent insert until the transaction ends.
-- Index: primary key.
DELETE FROM queuebox.shared_record WITH (UPDLOCK, HOLDLOCK, ROWLOCK) WHERE kind = @kind AND name = @name;
INSERT INTO queuebox.shared_record (kind, name, version, write_time, body) VALUES (@kind, @name, @version, {{now}}, @body);
SELECT @@ROWCOUNT AS changed;

-- part: prefilter_content key
-- Payloads and keys are varbinary, and reading them as text would depend on the database's code
-- page. Go searches them instead.

-- part: has_word word key

-- name: replace_find_refused
-- Returns the versions of an ordering key before row :seq that are not replaced yet. A row may be
-- repeated.
--
-- The read of the waiting rows skips those of open client transactions, and so also a row that is
-- being retried or refused. The read before it waits for the retry, and the one after it for the
-- refusal. A union would not run them in this order.
DECLARE @found TABLE (id bigint NOT NULL, flow nvarchar(max) COLLATE Latin1_General_100_BIN2 NULL);
INSERT INTO @found (id, flow)
{{older_rows 1 "wait"}}
OPTION (FORCE ORDER);
INSERT INTO @found (id, flow)
{{older_rows 0 "skip"}}
OPTION (FORCE ORDER);
INSERT INTO @found (id, flow)
{{older_rows 1 "wait"}}
OPTION (FORCE ORDER);
SELECT f.id, f.flow FROM @found AS f;
