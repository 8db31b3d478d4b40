-- The QueueBox schema for SQL Server. Migrate creates the queuebox schema beforehand. Durations are
-- in microseconds, and times are UTC.
--
-- Queue names, ordering keys and idempotency keys are stored as UTF-8 in varbinary columns, because
-- text comparison ignores trailing spaces under every collation (E11). To read one, use CAST(name
-- AS varchar(256)).
--
-- READPAST skips only row locks, so page locks and lock escalation are disabled everywhere. An
-- index without page locks cannot be reorganized; rebuild it instead. There are no foreign keys or
-- triggers: they would access other tables from statements that must not wait, and a trigger would
-- make OUTPUT fail.
--
-- Writing to a filtered index or an indexed computed column, as in message, requires the ANSI session
-- options. Drivers set them by default; for sqlcmd, pass -I. An index that statements force in a
-- join or a correlated subquery has no filter; see the fragment seek in queries/dialect.sql.

-- +goose Up
CREATE TABLE queuebox.queue (
    queue_id                bigint NOT NULL,
    name                    varbinary(255) NOT NULL,
    version                 bigint NOT NULL CONSTRAINT queue_version_one DEFAULT 1,
    create_time             datetime2(6) NOT NULL,
    paused                  bit NOT NULL,
    default_lease_us        bigint NOT NULL,
    min_lease_us            bigint NOT NULL,
    max_lease_us            bigint NOT NULL,
    -- The maximum duration of an attempt (R8), or NULL if there is no limit.
    max_attempt_us          bigint NULL,
    max_attempts            int NOT NULL,
    retry_min_us            bigint NOT NULL,
    retry_max_us            bigint NOT NULL,
    retry_multiplier        float NOT NULL,
    retry_jitter            float NOT NULL,
    max_in_flight           int NOT NULL,
    max_claims_per_second   float NOT NULL,
    ordering_mode           smallint NOT NULL,
    completed_retention_us  bigint NOT NULL,
    dead_retention_us       bigint NOT NULL,
    max_messages            bigint NOT NULL,
    -- storage.QueueSettings.Owners, or NULL if it is empty.
    owners                  nvarchar(max) COLLATE Latin1_General_100_BIN2 NULL,
    group_max_in_flight     int NOT NULL,
    group_max_claims_per_second float NOT NULL,
    -- storage.GroupOverrides, or NULL if there are none.
    group_overrides         nvarchar(max) COLLATE Latin1_General_100_BIN2 NULL,
    -- Derived from the three settings above: whether messages without a key form a group (G4).
    default_group           bit NOT NULL,
    -- The key sweep has yet to apply changed settings to the keys after this name (G5), or NULL.
    key_cursor              varbinary(256) NULL,
    CONSTRAINT queue_key PRIMARY KEY CLUSTERED (queue_id) WITH (ALLOW_PAGE_LOCKS = OFF),
    CONSTRAINT queue_name UNIQUE NONCLUSTERED (name) WITH (ALLOW_PAGE_LOCKS = OFF)
);
ALTER TABLE queuebox.queue SET (LOCK_ESCALATION = DISABLE);
CREATE INDEX queue_changed ON queuebox.queue (key_cursor) WITH (ALLOW_PAGE_LOCKS = OFF);

-- One row per queue. A transaction that adds a message holds a shared lock on the row, so
-- DeleteQueue waits for it (I3). Locking the queue row instead would block changes of settings.
CREATE TABLE queuebox.queue_guard (
    name      varbinary(255) NOT NULL,
    queue_id  bigint NOT NULL,
    CONSTRAINT queue_guard_name PRIMARY KEY CLUSTERED (name) WITH (ALLOW_PAGE_LOCKS = OFF),
    CONSTRAINT queue_guard_id UNIQUE NONCLUSTERED (queue_id) WITH (ALLOW_PAGE_LOCKS = OFF)
);
ALTER TABLE queuebox.queue_guard SET (LOCK_ESCALATION = DISABLE);

-- Deleted queues whose rows maintenance has yet to remove from the other tables.
CREATE TABLE queuebox.deleted_queue (
    queue_id     bigint NOT NULL,
    delete_time  datetime2(6) NOT NULL,
    CONSTRAINT deleted_queue_key PRIMARY KEY CLUSTERED (queue_id) WITH (ALLOW_PAGE_LOCKS = OFF)
);
ALTER TABLE queuebox.deleted_queue SET (LOCK_ESCALATION = DISABLE);

-- One row per ordering key in use. A transaction locks an ordering key by locking its row.
-- blocked_by is the position of a dead message that prevents delivery of the key's later messages
-- (O7). It has no effect once that message has been redriven or deleted.
-- A name that starts with U+001D is a group, and the columns from admitted to wake_time hold its
-- core.GroupState. wake_time is when the key sweep must examine the key. replacing is a flow that
-- names a message that has yet to replace some older messages of the key (DB1).
CREATE TABLE queuebox.ordering_key (
    key_id           bigint IDENTITY NOT NULL,
    queue_id         bigint NOT NULL,
    blocked_by       bigint NULL,
    replacing        nvarchar(max) COLLATE Latin1_General_100_BIN2 NULL,
    admitted         bigint NOT NULL CONSTRAINT ordering_key_admitted_zero DEFAULT 0,
    tokens           float NOT NULL CONSTRAINT ordering_key_tokens_zero DEFAULT 0,
    unclaimed        bigint NOT NULL CONSTRAINT ordering_key_unclaimed_zero DEFAULT 0,
    token_time       datetime2(6) NULL,
    wake_time        datetime2(6) NULL,
    name             varbinary(256) NOT NULL,
    CONSTRAINT ordering_key_key PRIMARY KEY CLUSTERED (key_id) WITH (ALLOW_PAGE_LOCKS = OFF, OPTIMIZE_FOR_SEQUENTIAL_KEY = ON),
    CONSTRAINT ordering_key_name UNIQUE NONCLUSTERED (queue_id, name) WITH (ALLOW_PAGE_LOCKS = OFF)
);
ALTER TABLE queuebox.ordering_key SET (LOCK_ESCALATION = DISABLE);
CREATE INDEX ordering_key_wake ON queuebox.ordering_key (wake_time) WITH (ALLOW_PAGE_LOCKS = OFF);
CREATE INDEX ordering_key_turn ON queuebox.ordering_key (queue_id, wake_time) WITH (ALLOW_PAGE_LOCKS = OFF);

-- One row per batch, under the id of its home queue. The columns hold a core.Batch, and queues is a
-- JSON object that maps queue ids to positions.
CREATE TABLE queuebox.batch (
    queue_id          bigint NOT NULL,
    batch_key         varbinary(255) NOT NULL,
    create_time       datetime2(6) NOT NULL,
    unfinished_count  bigint NOT NULL CONSTRAINT batch_unfinished_zero DEFAULT 0,
    completed_count   bigint NOT NULL CONSTRAINT batch_completed_zero DEFAULT 0,
    dead_count        bigint NOT NULL CONSTRAINT batch_dead_zero DEFAULT 0,
    cancelled_count   bigint NOT NULL CONSTRAINT batch_cancelled_zero DEFAULT 0,
    callback_count    bigint NOT NULL CONSTRAINT batch_callback_zero DEFAULT 0,
    strict_count      bigint NOT NULL CONSTRAINT batch_strict_zero DEFAULT 0,
    hold_count        bigint NOT NULL CONSTRAINT batch_hold_zero DEFAULT 0,
    released          bit NOT NULL CONSTRAINT batch_released_no DEFAULT 0,
    cancelled         bit NOT NULL CONSTRAINT batch_cancelled_no DEFAULT 0,
    accepted          bit NOT NULL CONSTRAINT batch_accepted_no DEFAULT 0,
    wake_time         datetime2(6) NULL,
    queues            nvarchar(max) COLLATE Latin1_General_100_BIN2 NULL,
    CONSTRAINT batch_name PRIMARY KEY CLUSTERED (queue_id, batch_key) WITH (ALLOW_PAGE_LOCKS = OFF)
);
ALTER TABLE queuebox.batch SET (LOCK_ESCALATION = DISABLE);
CREATE INDEX batch_wake ON queuebox.batch (wake_time) WITH (ALLOW_PAGE_LOCKS = OFF);

-- Live (unfinished) messages. A message's position is 2 * id, plus 1 if the message has an ordering
-- key, a group or a flow. No index includes the lease columns that claims and renewals change.
-- neg_priority is the negated priority.
-- state: 0 pending, 1 processing, 3 settling (has a settlement mark).
-- stage: 0 ready, 1 delayed, 2 parked.
-- waits_for: why a message is parked. 0 it is not, 1 a slot in its group, 2 its ready time and then
-- a slot, 3 its ordering key, 4 the batch in after_batch.
--
-- Except for worker_id, the columns that a claim writes have a fixed length, so rows barely grow.
-- Payloads of up to about 8,000 bytes are stored in the row. If payloads are large, or row
-- versioning copies them on every write (RCSI, the default on Azure SQL), the following option
-- keeps rows narrow at the cost of one more disk page per message:
--   EXEC sp_tableoption 'queuebox.message', 'large value types out of row', 1
CREATE TABLE queuebox.message (
    id                bigint IDENTITY NOT NULL,
    queue_id          bigint NOT NULL,
    stage             tinyint NOT NULL,
    state             tinyint NOT NULL CONSTRAINT message_state_pending DEFAULT {{state.pending}},
    neg_priority      bigint NOT NULL,
    ready_time        datetime2(6) NOT NULL,
    create_time       datetime2(6) NOT NULL,
    lease_end         datetime2(6) NULL,
    claim_time        datetime2(6) NULL,
    expire_time       datetime2(6) NULL,
    key_id            bigint NULL,
    -- NULL unless the message is a member of a group. The empty name is the default group.
    group_key         varbinary(255) NULL,
    after_batch       varbinary(255) NULL,
    waits_for         tinyint NOT NULL CONSTRAINT message_waits_for_nothing DEFAULT 0,
    -- The columns of message_group. They are NULL unless the message is a member or a waiting callback.
    wait_name         AS (CASE WHEN after_batch IS NULL THEN group_key ELSE after_batch END) PERSISTED,
    wait_rank         AS (CASE WHEN group_key IS NULL THEN NULL WHEN waits_for = {{waits.slot}} THEN neg_priority
        ELSE 0 END) PERSISTED,
    wait_time         AS (CASE WHEN waits_for = {{waits.slot}} OR waits_for = {{waits.time}} THEN ready_time END) PERSISTED,
    token             uniqueidentifier NULL,
    lease_us          bigint NULL,
    attempt           int NOT NULL CONSTRAINT message_attempt_zero DEFAULT 0,
    max_attempts      int NOT NULL,
    -- NULL if max_attempts is the message's own limit. Otherwise the queue's limit applies to the
    -- attempts after this one, and each claim updates max_attempts (S17).
    limit_base        int NULL,
    payload_bytes     int NOT NULL,
    wire_bytes        bigint NOT NULL,
    cancel_requested  bit NOT NULL CONSTRAINT message_cancel_no DEFAULT 0,
    -- Set with cancel_requested if a newer version arrives during a claim. The worker is not told.
    replaced          bit NOT NULL CONSTRAINT message_replaced_no DEFAULT 0,
    -- When the message becomes undeliverable unless a worker acts (C18, E7, S14), or NULL.
    -- A claim or renewal changes it only for a member of a group, or if the lease is the last or
    -- outlasts expire_time.
    sweep_time        AS (CASE
        WHEN state = {{state.pending}} AND cancel_requested = 1 THEN create_time
        WHEN state = {{state.processing}} AND (cancel_requested = 1 OR expire_time < lease_end
            OR (max_attempts > 0 AND attempt >= max_attempts)
            OR group_key IS NOT NULL) THEN lease_end
        WHEN state < {{state.completed}} THEN expire_time END) PERSISTED,
    -- The settlement mark: the outcome recorded by a client transaction (E12).
    outcome           smallint NULL,
    mark_action       smallint NULL,
    mark_dead_reason  smallint NULL,
    settle_time       datetime2(6) NULL,
    mark_delay_us     bigint NULL,
    mark_error        nvarchar(2000) COLLATE Latin1_General_100_BIN2 NULL,
    mark_reason_code  nvarchar(255) COLLATE Latin1_General_100_BIN2 NULL,
    mark_result       varbinary(max) NULL,
    worker_id         nvarchar(255) COLLATE Latin1_General_100_BIN2 NOT NULL CONSTRAINT message_worker_none DEFAULT N'',
    last_error        nvarchar(2000) COLLATE Latin1_General_100_BIN2 NULL,
    reason_code       nvarchar(255) COLLATE Latin1_General_100_BIN2 NOT NULL CONSTRAINT message_reason_none DEFAULT N'',
    content_type      nvarchar(255) COLLATE Latin1_General_100_BIN2 NOT NULL CONSTRAINT message_type_none DEFAULT N'',
    idempotency_key   varbinary(255) NOT NULL,
    attributes        nvarchar(max) COLLATE Latin1_General_100_BIN2 NULL,
    -- storage.Metadata as JSON, or NULL if it is empty. SQL statements never parse it.
    metadata          nvarchar(max) COLLATE Latin1_General_100_BIN2 NULL,
    -- storage.Flow as JSON, or NULL if it is zero.
    flow              nvarchar(max) COLLATE Latin1_General_100_BIN2 NULL,
    -- The last 10 failed attempts as a JSON array, or NULL if none has failed.
    attempt_history   nvarchar(max) COLLATE Latin1_General_100_BIN2 NULL,
    progress          nvarchar(256) COLLATE Latin1_General_100_BIN2 NULL,
    -- checkpoint_sequence orders the saves of the claim whose token is checkpoint_claim (CP2).
    checkpoint_claim  uniqueidentifier NULL,
    checkpoint_sequence bigint NULL,
    checkpoint_data   varbinary(max) NULL,
    payload           varbinary(max) NOT NULL,
    CONSTRAINT message_id PRIMARY KEY CLUSTERED (id) WITH (ALLOW_PAGE_LOCKS = OFF, OPTIMIZE_FOR_SEQUENTIAL_KEY = ON)
);
ALTER TABLE queuebox.message SET (LOCK_ESCALATION = DISABLE);
-- The messages of each stage, in claim order and by ready time. These indexes have no filter, because
-- a statement that names a filtered index fails if the optimizer does not match the filter.
CREATE INDEX message_ready ON queuebox.message (queue_id, stage, neg_priority, ready_time, id) WITH (ALLOW_PAGE_LOCKS = OFF);
CREATE INDEX message_delayed ON queuebox.message (queue_id, stage, ready_time, id) WITH (ALLOW_PAGE_LOCKS = OFF);
-- The filter of an index cannot name a computed column, so this one holds every message.
CREATE INDEX message_sweep ON queuebox.message (queue_id, sweep_time, id) WITH (ALLOW_PAGE_LOCKS = OFF);
-- All messages of a queue. No update moves an entry, so a scan finds each message once.
CREATE INDEX message_queue ON queuebox.message (queue_id, id) WITH (ALLOW_PAGE_LOCKS = OFF);
-- Enforces at most one head per ordering key (O1).
CREATE UNIQUE INDEX message_head ON queuebox.message (key_id)
    WHERE key_id IS NOT NULL AND waits_for < {{waits.key}} WITH (ALLOW_PAGE_LOCKS = OFF);
-- The messages of each ordering key, in order. The index omits stage so that a claim never moves an
-- entry: a NOLOCK read could miss an entry while it moves.
CREATE INDEX message_key ON queuebox.message (key_id, id) WITH (ALLOW_PAGE_LOCKS = OFF);
-- The members of each group and the waiting callbacks of each batch. See groups.sql in sqlengine.
-- For the same reason, wait_rank does not show whether a member is claimed.
CREATE INDEX message_group ON queuebox.message (queue_id, waits_for, wait_name, wait_rank, wait_time, id)
    WITH (ALLOW_PAGE_LOCKS = OFF);

-- Completed messages. Each row keeps the claim token, so a repeated Complete can be recognized
-- without a row in the settlement table.
CREATE TABLE queuebox.completed (
    id               bigint NOT NULL,
    queue_id         bigint NOT NULL,
    finish_time      datetime2(6) NOT NULL,
    create_time      datetime2(6) NOT NULL,
    ready_time       datetime2(6) NOT NULL,
    claim_time       datetime2(6) NULL,
    expire_time      datetime2(6) NULL,
    token            uniqueidentifier NOT NULL,
    priority         int NOT NULL,
    attempt          int NOT NULL,
    max_attempts     int NOT NULL,
    limit_base       int NULL,
    payload_bytes    int NOT NULL,
    worker_id        nvarchar(255) COLLATE Latin1_General_100_BIN2 NOT NULL,
    last_error       nvarchar(2000) COLLATE Latin1_General_100_BIN2 NULL,
    reason_code      nvarchar(255) COLLATE Latin1_General_100_BIN2 NOT NULL,
    content_type     nvarchar(255) COLLATE Latin1_General_100_BIN2 NOT NULL,
    -- Empty if the message has no ordering key.
    ordering_key     varbinary(256) NOT NULL,
    group_key        varbinary(255) NULL,
    idempotency_key  varbinary(255) NOT NULL,
    attributes       nvarchar(max) COLLATE Latin1_General_100_BIN2 NULL,
    metadata         nvarchar(max) COLLATE Latin1_General_100_BIN2 NULL,
    flow             nvarchar(max) COLLATE Latin1_General_100_BIN2 NULL,
    attempt_history  nvarchar(max) COLLATE Latin1_General_100_BIN2 NULL,
    progress         nvarchar(256) COLLATE Latin1_General_100_BIN2 NULL,
    result           varbinary(max) NULL,
    -- The follow-ups enqueued by the completion (S10), as written by core.EncodeRefs.
    follow_ups       nvarchar(max) COLLATE Latin1_General_100_BIN2 NULL,
    payload          varbinary(max) NOT NULL,
    CONSTRAINT completed_id PRIMARY KEY CLUSTERED (id) WITH (ALLOW_PAGE_LOCKS = OFF)
);
ALTER TABLE queuebox.completed SET (LOCK_ESCALATION = DISABLE);
-- Lets the retention job delete the oldest rows first.
CREATE INDEX completed_finish ON queuebox.completed (queue_id, finish_time, id) WITH (ALLOW_PAGE_LOCKS = OFF);

-- Dead (state 4) and cancelled (state 5) messages. The action column is 0 if the message finished
-- without a settlement.
CREATE TABLE queuebox.dead (
    id               bigint NOT NULL,
    queue_id         bigint NOT NULL,
    state            tinyint NOT NULL,
    finish_time      datetime2(6) NOT NULL,
    create_time      datetime2(6) NOT NULL,
    ready_time       datetime2(6) NOT NULL,
    claim_time       datetime2(6) NULL,
    expire_time      datetime2(6) NULL,
    token            uniqueidentifier NULL,
    action           smallint NOT NULL,
    dead_reason      smallint NOT NULL,
    priority         int NOT NULL,
    attempt          int NOT NULL,
    max_attempts     int NOT NULL,
    limit_base       int NULL,
    payload_bytes    int NOT NULL,
    wire_bytes       bigint NOT NULL,
    worker_id        nvarchar(255) COLLATE Latin1_General_100_BIN2 NOT NULL,
    last_error       nvarchar(2000) COLLATE Latin1_General_100_BIN2 NULL,
    reason_code      nvarchar(255) COLLATE Latin1_General_100_BIN2 NOT NULL,
    content_type     nvarchar(255) COLLATE Latin1_General_100_BIN2 NOT NULL,
    ordering_key     varbinary(256) NOT NULL,
    group_key        varbinary(255) NULL,
    idempotency_key  varbinary(255) NOT NULL,
    attributes       nvarchar(max) COLLATE Latin1_General_100_BIN2 NULL,
    metadata         nvarchar(max) COLLATE Latin1_General_100_BIN2 NULL,
    flow             nvarchar(max) COLLATE Latin1_General_100_BIN2 NULL,
    attempt_history  nvarchar(max) COLLATE Latin1_General_100_BIN2 NULL,
    progress         nvarchar(256) COLLATE Latin1_General_100_BIN2 NULL,
    checkpoint_data  varbinary(max) NULL,
    payload          varbinary(max) NOT NULL,
    CONSTRAINT dead_id PRIMARY KEY CLUSTERED (id) WITH (ALLOW_PAGE_LOCKS = OFF)
);
ALTER TABLE queuebox.dead SET (LOCK_ESCALATION = DISABLE);
-- Lets the retention job delete the oldest rows first.
CREATE INDEX dead_finish ON queuebox.dead (queue_id, state, finish_time, id) WITH (ALLOW_PAGE_LOCKS = OFF);
CREATE INDEX dead_queue ON queuebox.dead (queue_id, id) WITH (ALLOW_PAGE_LOCKS = OFF);
-- Finds the dead letters that a newer version of their ordering key replaces (DB1).
CREATE INDEX dead_key ON queuebox.dead (queue_id, ordering_key, state, id) WITH (ALLOW_PAGE_LOCKS = OFF);

-- History of all settlements except completions (S5).
CREATE TABLE queuebox.settlement (
    id              bigint NOT NULL,
    token           uniqueidentifier NOT NULL,
    queue_id        bigint NOT NULL,
    settle_time     datetime2(6) NOT NULL,
    available_time  datetime2(6) NULL,
    action          smallint NOT NULL,
    outcome         smallint NOT NULL,
    dead_reason     smallint NOT NULL,
    CONSTRAINT settlement_key PRIMARY KEY CLUSTERED (id, token) WITH (ALLOW_PAGE_LOCKS = OFF)
);
ALTER TABLE queuebox.settlement SET (LOCK_ESCALATION = DISABLE);
CREATE INDEX settlement_time ON queuebox.settlement (queue_id, settle_time) WITH (ALLOW_PAGE_LOCKS = OFF);

-- Maps each idempotency key to the position of the message that was enqueued with it.
CREATE TABLE queuebox.idempotency_key (
    queue_id      bigint NOT NULL,
    name          varbinary(255) NOT NULL,
    position      bigint NOT NULL,
    create_time   datetime2(6) NOT NULL,
    content_hash  binary(32) NOT NULL,
    CONSTRAINT idempotency_key_name PRIMARY KEY CLUSTERED (queue_id, name) WITH (ALLOW_PAGE_LOCKS = OFF)
);
ALTER TABLE queuebox.idempotency_key SET (LOCK_ESCALATION = DISABLE);

-- One row per Claim call that had a claim id and received messages, so that a retry of the call can
-- return the same messages (C14). The held column contains the position (8 bytes, big-endian) and
-- token (16 bytes) of each message. The table is clustered by time, because claim ids are random
-- and Maintain deletes the oldest rows.
CREATE TABLE queuebox.claim_call (
    queue_id    bigint NOT NULL,
    claim_id    uniqueidentifier NOT NULL,
    claim_time  datetime2(6) NOT NULL,
    replayed    bit NOT NULL CONSTRAINT claim_call_replayed_no DEFAULT 0,
    worker_id   nvarchar(255) COLLATE Latin1_General_100_BIN2 NOT NULL,
    held        varbinary(max) NOT NULL,
    CONSTRAINT claim_call_id PRIMARY KEY NONCLUSTERED (queue_id, claim_id) WITH (ALLOW_PAGE_LOCKS = OFF)
);
ALTER TABLE queuebox.claim_call SET (LOCK_ESCALATION = DISABLE);
CREATE UNIQUE CLUSTERED INDEX claim_call_time ON queuebox.claim_call (claim_time, queue_id, claim_id) WITH (ALLOW_PAGE_LOCKS = OFF);

-- One row per queue that has ever set max_in_flight or max_claims_per_second (L1, L2). Claims lock
-- the row so that they check the limits one at a time.
--   - rate, full_ns: the token bucket's refill rate, and when it will be full (Unix nanoseconds).
--   - in_flight: true if claims have recorded their leases in claim_slot since set_time.
--   - fill_time: when a claim next searches for older leases that are missing from claim_slot.
CREATE TABLE queuebox.claim_limit (
    queue_id   bigint NOT NULL,
    in_flight  bit NOT NULL,
    rate       float NOT NULL CONSTRAINT claim_limit_rate_none DEFAULT 0,
    full_ns    bigint NOT NULL CONSTRAINT claim_limit_full_none DEFAULT 0,
    set_time   datetime2(6) NOT NULL,
    fill_time  datetime2(6) NULL,
    CONSTRAINT claim_limit_queue PRIMARY KEY CLUSTERED (queue_id) WITH (ALLOW_PAGE_LOCKS = OFF)
);
ALTER TABLE queuebox.claim_limit SET (LOCK_ESCALATION = DISABLE);

-- Tracks the leases that count toward a queue's max_in_flight (L1). Each row (a slot) refers to a
-- claimed message, whose own row shows whether it is still leased. Claims reuse the slots of ended
-- leases, so a queue has no more slots than its peak number of leases.
CREATE TABLE queuebox.claim_slot (
    queue_id  bigint NOT NULL,
    slot      int NOT NULL,
    id        bigint NOT NULL,
    CONSTRAINT claim_slot_number PRIMARY KEY CLUSTERED (queue_id, slot) WITH (ALLOW_PAGE_LOCKS = OFF)
);
ALTER TABLE queuebox.claim_slot SET (LOCK_ESCALATION = DISABLE);

-- A transaction locks one of these rows so that only one replica at a time runs a job. Row 2 is for
-- retention, and row 3 is for queue creation.
CREATE TABLE queuebox.job_lock (
    id          int NOT NULL,
    CONSTRAINT job_lock_id PRIMARY KEY CLUSTERED (id) WITH (ALLOW_PAGE_LOCKS = OFF)
);
ALTER TABLE queuebox.job_lock SET (LOCK_ESCALATION = DISABLE);
INSERT INTO queuebox.job_lock (id)
VALUES (2), (3);

-- Messages enqueued by client transactions that a replica has not yet moved to the message table
-- (E12).
CREATE TABLE queuebox.incoming (
    id               bigint IDENTITY NOT NULL,
    queue            varbinary(255) NOT NULL,
    priority         int NOT NULL,
    max_attempts     int NOT NULL,
    payload_bytes    int NOT NULL,
    delay_us         bigint NULL,
    available_time   datetime2(6) NULL,
    expire_time      datetime2(6) NULL,
    create_time      datetime2(6) NOT NULL,
    content_type     nvarchar(255) COLLATE Latin1_General_100_BIN2 NOT NULL,
    ordering_key     varbinary(256) NOT NULL,
    group_key        varbinary(255) NULL,
    -- The names of the batch's home queue and of the batch. Both are NULL without a batch.
    batch_queue      varbinary(255) NULL,
    batch_key        varbinary(255) NULL,
    idempotency_key  varbinary(255) NOT NULL,
    attributes       nvarchar(max) COLLATE Latin1_General_100_BIN2 NULL,
    metadata         nvarchar(max) COLLATE Latin1_General_100_BIN2 NULL,
    flow             nvarchar(max) COLLATE Latin1_General_100_BIN2 NULL,
    payload          varbinary(max) NOT NULL,
    -- 1 if a replica has refused the row (E15), with the reason in refusal.
    refused          tinyint NOT NULL CONSTRAINT incoming_refused_zero DEFAULT 0,
    refusal          nvarchar(2000) COLLATE Latin1_General_100_BIN2 NULL,
    CONSTRAINT incoming_id PRIMARY KEY CLUSTERED (id) WITH (ALLOW_PAGE_LOCKS = OFF, OPTIMIZE_FOR_SEQUENTIAL_KEY = ON)
);
ALTER TABLE queuebox.incoming SET (LOCK_ESCALATION = DISABLE);
CREATE INDEX incoming_key ON queuebox.incoming (refused, queue, ordering_key, id) WITH (ALLOW_PAGE_LOCKS = OFF);
CREATE INDEX incoming_queue ON queuebox.incoming (refused, queue, id) WITH (ALLOW_PAGE_LOCKS = OFF);
-- The waiting and refused members of each batch, which hold its callbacks.
CREATE INDEX incoming_batch ON queuebox.incoming (batch_queue, batch_key) WITH (ALLOW_PAGE_LOCKS = OFF);

-- One row per message that a client transaction has settled (E12). A replica deletes the row once
-- it has applied the outcome, for example by moving the message to the completed table.
CREATE TABLE queuebox.marked (
    seq       bigint IDENTITY NOT NULL,
    queue_id  bigint NOT NULL,
    id        bigint NOT NULL,
    -- The message's ordering key. It is copied here because a replica must lock the ordering key
    -- before it reads the message.
    key_id    bigint NULL,
    CONSTRAINT marked_seq PRIMARY KEY CLUSTERED (seq) WITH (ALLOW_PAGE_LOCKS = OFF, OPTIMIZE_FOR_SEQUENTIAL_KEY = ON)
);
ALTER TABLE queuebox.marked SET (LOCK_ESCALATION = DISABLE);
CREATE INDEX marked_queue ON queuebox.marked (queue_id, seq) WITH (ALLOW_PAGE_LOCKS = OFF);

-- Small values that replicas share, such as stored schedules and lists of workers. Every write sets
-- a new random version.
CREATE TABLE queuebox.shared_record (
    kind        varbinary(255) NOT NULL,
    name        varbinary(255) NOT NULL,
    version     bigint NOT NULL,
    write_time  datetime2(6) NOT NULL,
    body        varbinary(max) NOT NULL,
    CONSTRAINT shared_record_name PRIMARY KEY CLUSTERED (kind, name) WITH (ALLOW_PAGE_LOCKS = OFF)
);
ALTER TABLE queuebox.shared_record SET (LOCK_ESCALATION = DISABLE);
CREATE INDEX shared_record_written ON queuebox.shared_record (kind, write_time) INCLUDE (version)
    WITH (ALLOW_PAGE_LOCKS = OFF);

-- The SQL interface (E12); see docs/reference/sql.md. Through ownership chaining a client needs only
-- EXECUTE and cannot read other workers' tokens. The procedures work in an open transaction at any
-- isolation level. A table hint sets the level of every read, so SERIALIZABLE takes no range locks,
-- which would block enqueues. UPDLOCK needs REPEATABLEREAD, because it overrides READCOMMITTEDLOCK.
-- Only settle and outcome return a result set, so that a trigger can call the others.

-- Raises the error for an invalid argument, unless the problem is NULL.
-- +goose StatementBegin
CREATE PROCEDURE queuebox.reject
    @problem nvarchar(200)
AS
BEGIN
    SET NOCOUNT ON;
    IF @problem IS NOT NULL
    BEGIN;
        SET @problem = N'queuebox: ' + @problem;
        THROW 51002, @problem, 1;
    END;
END;
-- +goose StatementEnd

-- Checks a text argument that has the limits of a name, and converts it to UTF-8.
-- +goose StatementBegin
CREATE PROCEDURE queuebox.encode_name
    @argument nvarchar(32), @value nvarchar(max), @name varbinary(255) = NULL OUTPUT
AS
BEGIN
    SET NOCOUNT ON;
    DECLARE @problem nvarchar(200), @bytes varbinary(max), @nul bigint;
    SELECT @bytes = CAST(CAST(v.utf8 AS varchar(max)) AS varbinary(max)), @nul = CHARINDEX(NCHAR(0), v.units)
    FROM (SELECT g.value COLLATE Latin1_General_100_BIN2_UTF8 AS utf8, g.value COLLATE Latin1_General_100_BIN2 AS units
        FROM (SELECT COALESCE(@value, N'') AS value) AS g) AS v;
    SET @problem = @argument + CASE
        WHEN DATALENGTH(@bytes) > 255 THEN N'_too_long: at most 255 bytes are allowed'
        WHEN @nul > 0 THEN N'_contains_nul: NUL characters are not allowed' END;
    EXEC queuebox.reject @problem;
    SET @name = CAST(@bytes AS varbinary(255));
END;
-- +goose StatementEnd

-- Checks the attributes or the metadata of a message.
-- +goose StatementBegin
CREATE PROCEDURE queuebox.check_map
    @argument nvarchar(32), @json nvarchar(max), @max_bytes int
AS
BEGIN
    SET NOCOUNT ON;
    DECLARE @problem nvarchar(200), @type int, @count int, @texts int, @nul int, @bytes bigint;
    -- The text is stored as it is, so limit its whitespace. An escaped byte takes up to twelve.
    SET @problem = @argument + CASE
        WHEN DATALENGTH(@json) > 16 * @max_bytes THEN N'_too_large: at most ' + CAST(@max_bytes AS nvarchar(10)) + N' bytes are allowed'
        WHEN ISJSON(@json) = 0 THEN N'_not_json: pass a JSON object of strings' END;
    EXEC queuebox.reject @problem;
    -- OPENJSON reports only the types of nested values, so wrap the argument in another object and
    -- read its type (1 string, 4 array, 5 object).
    SELECT @type = w.[type] FROM OPENJSON(N'{"a":' + @json + N'}') AS w;
    -- No aggregate receives NULL, because that would send the caller a warning.
    SELECT @count = COUNT(*), @texts = SUM(CASE WHEN a.[type] = 1 THEN 1 ELSE 0 END),
        @bytes = COALESCE(SUM(CAST(DATALENGTH(CAST(a.key_utf8 AS varchar(max))) AS bigint)
            + COALESCE(DATALENGTH(CAST(a.value_utf8 AS varchar(max))), 0)), 0),
        @nul = SUM(CASE WHEN CHARINDEX(NCHAR(0), a.key_units) > 0 OR CHARINDEX(NCHAR(0), a.value_units) > 0 THEN 1 ELSE 0 END)
    FROM (SELECT o.[type], o.[key] COLLATE Latin1_General_100_BIN2_UTF8 AS key_utf8, o.[value] COLLATE Latin1_General_100_BIN2_UTF8 AS value_utf8,
            o.[key] COLLATE Latin1_General_100_BIN2 AS key_units, o.[value] COLLATE Latin1_General_100_BIN2 AS value_units
        FROM OPENJSON(@json) AS o) AS a;
    SET @problem = @argument + CASE
        WHEN @type <> 5 OR @texts <> @count THEN N'_not_string_map: pass a JSON object of strings'
        WHEN @count > 64 THEN N'_too_many: at most 64 entries are allowed'
        WHEN @nul > 0 THEN N'_contain_nul: NUL characters are not allowed'
        WHEN @bytes > @max_bytes THEN N'_too_large: at most ' + CAST(@max_bytes AS nvarchar(10)) + N' bytes are allowed' END;
    EXEC queuebox.reject @problem;
END;
-- +goose StatementEnd

-- Decodes a base32 message id and claim token. The outputs are NULL if either is malformed.
-- +goose StatementBegin
CREATE PROCEDURE queuebox.decode_claim
    @message_id nvarchar(max), @claim_token nvarchar(max),
    @queue_id bigint OUTPUT, @position bigint OUTPUT, @token uniqueidentifier OUTPUT
AS
BEGIN
    SET NOCOUNT ON;
    DECLARE @text nvarchar(64), @bytes varbinary(40), @letters int, @n int, @digit int, @value bigint, @hex char(32);
    SELECT @queue_id = NULL, @position = NULL, @token = NULL, @bytes = 0x, @letters = 0;
    IF @message_id IS NULL OR @claim_token IS NULL OR DATALENGTH(@message_id) <> 90 OR DATALENGTH(@claim_token) <> 66
        OR UNICODE(@message_id) <> 109 OR UNICODE(@claim_token) <> 116
        OR PATINDEX(N'%[^0-9a-hjkmnp-tv-z]%', CAST(SUBSTRING(@message_id, 2, 44) AS nvarchar(44)) COLLATE Latin1_General_100_BIN2) > 0
        OR PATINDEX(N'%[^0-9a-hjkmnp-tv-z]%', CAST(SUBSTRING(@claim_token, 2, 32) AS nvarchar(44)) COLLATE Latin1_General_100_BIN2) > 0
        RETURN;
    SET @text = SUBSTRING(@message_id, 2, 24) + SUBSTRING(@claim_token, 2, 32);
    WHILE @letters < 56
    BEGIN
        SELECT @value = 0, @n = 1;
        WHILE @n <= 8
        BEGIN
            -- Convert a character to its base32 digit. The alphabet omits i, l, o and u.
            SET @digit = UNICODE(SUBSTRING(@text, @letters + @n, 1));
            SET @digit = CASE
                WHEN @digit BETWEEN 48 AND 57 THEN @digit - 48
                WHEN @digit BETWEEN 97 AND 104 THEN @digit - 87
                WHEN @digit BETWEEN 106 AND 107 THEN @digit - 88
                WHEN @digit BETWEEN 109 AND 110 THEN @digit - 89
                WHEN @digit BETWEEN 112 AND 116 THEN @digit - 90
                WHEN @digit BETWEEN 118 AND 122 THEN @digit - 91 END;
            IF @digit IS NULL
                RETURN;
            SELECT @value = @value * 32 + @digit, @n = @n + 1;
        END;
        SELECT @bytes = @bytes + SUBSTRING(CAST(@value AS binary(8)), 4, 5), @letters = @letters + 8;
    END;
    -- Convert the token to a uniqueidentifier through text, because a cast from binary would
    -- reverse the bytes of the first three groups.
    SET @hex = CONVERT(char(32), SUBSTRING(@bytes, 16, 16), 2);
    SELECT @queue_id = CAST(0x00 + SUBSTRING(@bytes, 1, 7) AS bigint), @position = CAST(SUBSTRING(@bytes, 8, 8) AS bigint),
        @token = CAST(STUFF(STUFF(STUFF(STUFF(@hex, 21, 0, '-'), 17, 0, '-'), 13, 0, '-'), 9, 0, '-') AS uniqueidentifier);
END;
-- +goose StatementEnd

-- Records the outcome of a claim in the message's row (a settlement mark). The action is 1
-- (complete), 2 (retry) or 3 (dead-letter). If @raise is set, a lost claim raises an error. Otherwise
-- the procedure returns the outcome, or no row if the claim is lost; a malformed claim then counts
-- as lost and the delay is clamped, as version 1 of GetTransactionSql requires.
--
-- The procedure locks the message, reads the clock and then checks the fence: id, state, token and
-- lease (S13). The hints make the lock and the update see the latest committed row, even at SNAPSHOT
-- isolation. Setting state 3 (settling) makes any later use of the claim fail the fence. As a second
-- safeguard, lease_end is set to the maximum time, so the lease cannot expire. The mark stores
-- every value that a replica needs to finish the settlement.
--
-- The procedure inserts into the marked table before it updates the message, in case the client
-- commits after an error. An extra row in that table is harmless, but a message missing from it
-- would never be finished. The procedure's own transaction makes the two writes atomic in autocommit
-- mode. Inside the caller's transaction, it only raises and lowers @@TRANCOUNT.
--
-- Indexes: primary keys.
-- +goose StatementBegin
CREATE PROCEDURE queuebox.mark_settlement
    @raise bit, @action int, @queue nvarchar(max), @message_id nvarchar(max), @claim_token nvarchar(max),
    @delay_ms bigint, @reason_code nvarchar(max), @error nvarchar(max), @result varbinary(max)
AS
BEGIN
    SET NOCOUNT ON;
    SET XACT_ABORT ON;
    DECLARE @problem nvarchar(200), @name varbinary(255), @queue_id bigint, @decoded_queue bigint, @position bigint, @id bigint,
        @token uniqueidentifier, @now datetime2(6),
        @state int, @row_token uniqueidentifier, @lease_end datetime2(6), @expire_time datetime2(6), @attempt int,
        @max_attempts int, @cancel bit, @replaced bit, @key_id bigint, @odd int,
        @outcome int, @dead_reason int, @delay_us bigint, @available datetime2(6),
        @retry_min float, @retry_max float, @multiplier float, @jitter float, @power float, @over int, @cut int, @marked int;
    SELECT @dead_reason = {{reason.none}}, @marked = 0, @cut = 2000;
    EXEC queuebox.encode_name N'queue', @queue, @name OUTPUT;
    EXEC queuebox.encode_name N'reason_code', @reason_code;
    -- Decode the id with a well-formed token first, to tell which of the two is malformed.
    IF @raise = 1
        EXEC queuebox.decode_claim @message_id, N't00000000000000000000000000000000', @decoded_queue OUTPUT, @id OUTPUT, @token OUTPUT;
    EXEC queuebox.decode_claim @message_id, @claim_token, @decoded_queue OUTPUT, @position OUTPUT, @token OUTPUT;
    SET @problem = CASE
        WHEN @action IS NULL THEN N'action_is_unknown: pass complete, retry or dead_letter'
        WHEN DATALENGTH(@result) > 33554432 THEN N'result_too_large: at most 32 MiB are allowed'
        WHEN @raise = 0 THEN NULL
        WHEN DATALENGTH(@name) = 0 THEN N'queue_is_empty: pass the name of a queue'
        WHEN @delay_ms NOT BETWEEN 0 AND 315360000000 THEN N'delay_out_of_range: delay_ms must be between 0 and 10 years'
        WHEN @id IS NULL THEN N'message_id_malformed: pass the value exactly as the server returned it'
        WHEN @token IS NULL THEN N'claim_token_malformed: pass the value exactly as the server returned it' END;
    EXEC queuebox.reject @problem;
    SELECT @queue_id = g.queue_id FROM queuebox.queue_guard AS g WITH (READCOMMITTEDLOCK) WHERE g.name = @name;
    SET @id = @position / 2;
    BEGIN TRANSACTION;
    IF @decoded_queue = @queue_id
        SELECT @state = m.state, @row_token = m.token, @lease_end = m.lease_end, @attempt = m.attempt, @max_attempts = m.max_attempts,
            @expire_time = m.expire_time, @cancel = m.cancel_requested, @replaced = m.replaced, @key_id = m.key_id,
            @odd = CASE WHEN m.key_id IS NULL AND m.group_key IS NULL AND m.flow IS NULL THEN 0 ELSE 1 END
        FROM queuebox.message AS m WITH (UPDLOCK, ROWLOCK, REPEATABLEREAD)
        WHERE m.id = @id AND m.queue_id = @queue_id;
    -- Fence: now that the row is locked by id, read the clock and check state, token and lease.
    SET @now = SYSUTCDATETIME();
    IF @state = {{state.processing}} AND @row_token = @token AND @lease_end > @now AND @position % 2 = @odd
    BEGIN
        -- A replaced version is never a dead letter, which could be redriven after its successor (DB4).
        SET @outcome = CASE
            WHEN @action = {{action.complete}} THEN {{outcome.completed}}
            WHEN @replaced = 1 THEN {{outcome.cancelled}}
            WHEN @action = {{action.dead_letter}} THEN {{outcome.dead}}
            WHEN @cancel = 1 THEN {{outcome.cancelled}}
            WHEN @expire_time <= @now THEN {{outcome.dead}}
            WHEN @max_attempts > 0 AND @attempt >= @max_attempts THEN {{outcome.dead}}
            ELSE {{outcome.retried}} END;
        SET @dead_reason = CASE
            WHEN @outcome <> {{outcome.dead}} THEN {{reason.none}}
            WHEN @action = {{action.dead_letter}} THEN {{reason.rejected}}
            WHEN @expire_time <= @now THEN {{reason.expired}}
            ELSE {{reason.attempts_exhausted}} END;
        IF @outcome = {{outcome.retried}} AND @delay_ms IS NOT NULL
            SET @delay_us = CASE WHEN @delay_ms < 0 THEN 0 WHEN @delay_ms > 315360000000 THEN 315360000000 ELSE @delay_ms END * 1000;
        ELSE IF @outcome = {{outcome.retried}}
        BEGIN
            -- A retry without an explicit delay uses the queue's retry policy.
            SELECT @retry_min = q.retry_min_us, @retry_max = q.retry_max_us, @multiplier = q.retry_multiplier, @jitter = q.retry_jitter
            FROM queuebox.queue AS q WITH (READCOMMITTEDLOCK)
            WHERE q.queue_id = @queue_id;
            SET @delay_us = 0;
            IF @retry_min > 0 AND @multiplier > 0
            BEGIN
                SET @power = (@attempt - 1) * LOG(@multiplier);
                SET @power = @retry_min * EXP(CASE WHEN @power > 600 THEN 600 WHEN @power < -600 THEN -600 ELSE @power END);
                SET @delay_us = CAST(ROUND((1 - @jitter * RAND()) * CASE WHEN @power > @retry_max THEN @retry_max ELSE @power END, 0) AS bigint);
            END;
        END;
        SET @available = DATEADD(microsecond, CAST(@delay_us % 1000000 AS int), DATEADD(second, CAST(@delay_us / 1000000 AS int), @now));
        -- Truncate the error text to 2000 bytes of UTF-8 on a character boundary (S9). A UTF-16
        -- code unit takes at most three bytes, so each iteration removes one code unit for every
        -- three excess bytes. A trailing high surrogate is dropped.
        SELECT @over = DATALENGTH(CAST(v.utf8 AS varchar(max))) - 2000
        FROM (SELECT g.error COLLATE Latin1_General_100_BIN2_UTF8 AS utf8
        FROM (SELECT @error AS error) AS g) AS v;
        IF @over > 0
        BEGIN
            WHILE @over > 0
            BEGIN
                SELECT @error = SUBSTRING(v.units, 1, @cut) FROM (SELECT g.error COLLATE Latin1_General_100_BIN2 AS units
        FROM (SELECT @error AS error) AS g) AS v;
                SELECT @over = DATALENGTH(CAST(v.utf8 AS varchar(max))) - 2000
                FROM (SELECT g.error COLLATE Latin1_General_100_BIN2_UTF8 AS utf8
        FROM (SELECT @error AS error) AS g) AS v;
                IF @over > 0
                    SET @cut = @cut - (@over + 2) / 3;
            END;
            SELECT @error = CASE WHEN UNICODE(SUBSTRING(v.units, @cut, 1)) BETWEEN 55296 AND 56319
                THEN SUBSTRING(v.units, 1, @cut - 1) ELSE @error END
            FROM (SELECT g.error COLLATE Latin1_General_100_BIN2 AS units
        FROM (SELECT @error AS error) AS g) AS v;
        END;
        INSERT INTO queuebox.marked (queue_id, id, key_id) VALUES (@queue_id, @id, @key_id);
        UPDATE queuebox.message WITH (ROWLOCK, REPEATABLEREAD)
        SET state = {{state.settling}}, lease_end = '9999-12-31T23:59:59.999999', outcome = @outcome, mark_action = @action,
            mark_dead_reason = @dead_reason, settle_time = @now, mark_delay_us = @delay_us, mark_error = @error,
            mark_reason_code = @reason_code, mark_result = @result
        -- Fence: id, state, token and lease again, in the write itself.
        WHERE id = @id AND queue_id = @queue_id AND state = {{state.processing}} AND token = @token AND lease_end > @now;
        SET @marked = @@ROWCOUNT;
    END;
    COMMIT TRANSACTION;
    IF @raise = 1 AND @marked = 0
    BEGIN;
        THROW 51001, N'queuebox: claim_lost: roll back the transaction', 1;
    END;
    IF @raise = 0
        SELECT CASE @outcome WHEN {{outcome.completed}} THEN 'COMPLETED' WHEN {{outcome.retried}} THEN 'RETRIED'
            WHEN {{outcome.dead}} THEN 'DEAD' ELSE 'CANCELLED' END AS outcome,
            CASE @dead_reason WHEN {{reason.rejected}} THEN 'REJECTED'
                WHEN {{reason.attempts_exhausted}} THEN 'ATTEMPTS_EXHAUSTED' WHEN {{reason.expired}} THEN 'EXPIRED'
                ELSE '' END AS dead_reason,
            DATEDIFF_BIG(millisecond, CAST('1970-01-01' AS datetime2(6)), @now) AS settle_time,
            DATEDIFF_BIG(millisecond, CAST('1970-01-01' AS datetime2(6)), @available) AS available_time
        WHERE @marked = 1;
END;
-- +goose StatementEnd

-- Completes a claimed message, or raises an error if the claim is lost.
-- +goose StatementBegin
CREATE PROCEDURE queuebox.complete
    @queue nvarchar(max), @message_id nvarchar(max), @claim_token nvarchar(max),
    @result varbinary(max) = NULL
AS
BEGIN
    SET NOCOUNT ON;
    EXEC queuebox.mark_settlement 1, {{action.complete}}, @queue, @message_id, @claim_token, NULL, NULL, NULL, @result;
END;
-- +goose StatementEnd

-- Schedules a retry of a claimed message, or raises an error if the claim is lost.
-- +goose StatementBegin
CREATE PROCEDURE queuebox.retry
    @queue nvarchar(max), @message_id nvarchar(max), @claim_token nvarchar(max),
    @delay_ms bigint = NULL, @error nvarchar(max) = NULL
AS
BEGIN
    SET NOCOUNT ON;
    EXEC queuebox.mark_settlement 1, {{action.retry}}, @queue, @message_id, @claim_token, @delay_ms, NULL, @error, NULL;
END;
-- +goose StatementEnd

-- Dead-letters a claimed message, or raises an error if the claim is lost.
-- +goose StatementBegin
CREATE PROCEDURE queuebox.dead_letter
    @queue nvarchar(max), @message_id nvarchar(max), @claim_token nvarchar(max),
    @reason_code nvarchar(max) = NULL, @error nvarchar(max) = NULL
AS
BEGIN
    SET NOCOUNT ON;
    EXEC queuebox.mark_settlement 1, {{action.dead_letter}}, @queue, @message_id, @claim_token, NULL, @reason_code, @error, NULL;
END;
-- +goose StatementEnd

-- Settles a claimed message and returns the outcome, or no row if the claim is lost. It ignores the
-- arguments that do not belong to the action.
-- +goose StatementBegin
CREATE PROCEDURE queuebox.settle
    @queue nvarchar(max), @action nvarchar(max), @message_id nvarchar(max), @claim_token nvarchar(max),
    @delay_ms bigint = NULL, @reason_code nvarchar(max) = NULL, @error nvarchar(max) = NULL, @result varbinary(max) = NULL
AS
BEGIN
    SET NOCOUNT ON;
    DECLARE @number int;
    -- Compare bytes, because the database's collation ignores trailing spaces and may ignore case.
    SET @number = CASE CAST(@action AS varbinary(max)) WHEN CAST(N'complete' AS varbinary(max)) THEN {{action.complete}}
        WHEN CAST(N'retry' AS varbinary(max)) THEN {{action.retry}}
        WHEN CAST(N'dead_letter' AS varbinary(max)) THEN {{action.dead_letter}} END;
    SELECT @reason_code = CASE WHEN @number = {{action.dead_letter}} THEN @reason_code END,
        @error = CASE WHEN @number <> {{action.complete}} THEN @error END,
        @result = CASE WHEN @number = {{action.complete}} THEN @result END;
    EXEC queuebox.mark_settlement 0, @number, @queue, @message_id, @claim_token, @delay_ms, @reason_code, @error, @result;
END;
-- +goose StatementEnd

-- Returns how a claim was settled, either by a committed client transaction or through the API.
-- Returns no row if the claim was not settled or the retention period of the settlement has ended.
-- Indexes: primary keys.
-- +goose StatementBegin
CREATE PROCEDURE queuebox.outcome
    @queue nvarchar(max), @message_id nvarchar(max), @claim_token nvarchar(max)
AS
BEGIN
    SET NOCOUNT ON;
    DECLARE @name varbinary(255), @queue_id bigint, @decoded_queue bigint, @position bigint, @id bigint, @token uniqueidentifier,
        @outcome int, @dead_reason int, @settle_time datetime2(6), @available datetime2(6);
    EXEC queuebox.encode_name N'queue', @queue, @name OUTPUT;
    SELECT @queue_id = g.queue_id FROM queuebox.queue_guard AS g WITH (READCOMMITTEDLOCK) WHERE g.name = @name;
    EXEC queuebox.decode_claim @message_id, @claim_token, @decoded_queue OUTPUT, @position OUTPUT, @token OUTPUT;
    SET @id = CASE WHEN @decoded_queue = @queue_id THEN @position / 2 END;
    -- Read the message table first, because a replica may be moving the settlement out of it.
    SELECT @outcome = m.outcome, @dead_reason = m.mark_dead_reason, @settle_time = m.settle_time,
        @available = DATEADD(microsecond, CAST(m.mark_delay_us % 1000000 AS int),
            DATEADD(second, CAST(m.mark_delay_us / 1000000 AS int), m.settle_time))
    FROM queuebox.message AS m WITH (READCOMMITTEDLOCK)
    WHERE m.id = @id AND m.queue_id = @queue_id AND m.state = {{state.settling}} AND m.token = @token;
    IF @outcome IS NULL
        SELECT @outcome = s.outcome, @dead_reason = s.dead_reason, @settle_time = s.settle_time, @available = s.available_time
        FROM queuebox.settlement AS s WITH (READCOMMITTEDLOCK)
        WHERE s.id = @id AND s.token = @token AND s.queue_id = @queue_id AND s.action <> {{action.revoke}};
    IF @outcome IS NULL
        SELECT @outcome = {{outcome.completed}}, @settle_time = c.finish_time
        FROM queuebox.completed AS c WITH (READCOMMITTEDLOCK)
        WHERE c.id = @id AND c.queue_id = @queue_id AND c.token = @token;
    IF @outcome IS NULL
        SELECT @outcome = CASE d.state WHEN {{state.cancelled}} THEN {{outcome.cancelled}}
            ELSE {{outcome.dead}} END, @dead_reason = d.dead_reason, @settle_time = d.finish_time
        FROM queuebox.dead AS d WITH (READCOMMITTEDLOCK)
        WHERE d.id = @id AND d.queue_id = @queue_id AND d.token = @token AND d.action NOT IN ({{action.none}}, {{action.revoke}});
    SELECT CASE @outcome WHEN {{outcome.completed}} THEN 'COMPLETED' WHEN {{outcome.retried}} THEN 'RETRIED'
        WHEN {{outcome.dead}} THEN 'DEAD' WHEN {{outcome.released}} THEN 'RELEASED' ELSE 'CANCELLED' END AS outcome,
        CASE @dead_reason WHEN {{reason.rejected}} THEN 'REJECTED'
            WHEN {{reason.attempts_exhausted}} THEN 'ATTEMPTS_EXHAUSTED' WHEN {{reason.expired}} THEN 'EXPIRED'
            ELSE '' END AS dead_reason,
        DATEDIFF_BIG(millisecond, CAST('1970-01-01' AS datetime2(6)), @settle_time) AS settle_time,
        DATEDIFF_BIG(millisecond, CAST('1970-01-01' AS datetime2(6)), @available) AS available_time
    WHERE @outcome IS NOT NULL;
END;
-- +goose StatementEnd

-- Appends a message to the incoming table and returns its reference, the idempotency key. A replica
-- moves the message to the message table after the commit. The procedure does not look at the
-- queue, so it takes no lock. Times are in Unix milliseconds.
--
-- With XACT_ABORT on, a refusal would roll back the caller's earlier writes, and its later ones would
-- commit alone. The caller's own setting returns when the procedure ends. THROW still ends the batch,
-- which RAISERROR would not. A failed conversion can roll back whatever the setting, so every value
-- is checked before the only write converts it.
-- +goose StatementBegin
CREATE PROCEDURE queuebox.enqueue
    @queue nvarchar(max), @payload varbinary(max) = NULL, @content_type nvarchar(max) = NULL, @attributes nvarchar(max) = NULL,
    @metadata nvarchar(max) = NULL, @idempotency_key nvarchar(max) = NULL, @ordering_key nvarchar(max) = NULL,
    @priority bigint = NULL, @delay_ms bigint = NULL, @available_time bigint = NULL, @max_attempts bigint = NULL,
    @expire_time bigint = NULL, @json nvarchar(max) = NULL, @reference nvarchar(255) = NULL OUTPUT,
    @group_key nvarchar(max) = NULL, @batch_key nvarchar(max) = NULL, @batch_queue nvarchar(max) = NULL,
    @after_batch nvarchar(max) = NULL, @require_success bit = NULL, @replace_pending bit = NULL, @max_delay_ms bigint = NULL,
    @group_inherited bit = NULL, @batch_inherited bit = NULL
AS
BEGIN
    SET NOCOUNT ON;
    SET XACT_ABORT OFF;
    DECLARE @problem nvarchar(200), @now datetime2(6), @name varbinary(255), @idempotency varbinary(255), @ordering varbinary(255),
        @member varbinary(255), @batch varbinary(255), @home varbinary(255), @awaited varbinary(255), @flow nvarchar(max);
    SET @now = SYSUTCDATETIME();
    -- DATALENGTH tells an empty string from spaces, which the = operator does not.
    SELECT @attributes = CASE WHEN DATALENGTH(@attributes) > 0 THEN @attributes END,
        @metadata = CASE WHEN DATALENGTH(@metadata) > 0 THEN @metadata END, @json = CASE WHEN DATALENGTH(@json) > 0 THEN @json END;
    IF @json IS NOT NULL
    BEGIN
        SET @problem = CASE
            WHEN @payload IS NOT NULL THEN N'payload_and_json: set only one of payload and json'
            WHEN ISJSON(@json) = 0 THEN N'json_not_valid: pass a JSON object or array' END;
        EXEC queuebox.reject @problem;
        SELECT @payload = CAST(CAST(v.utf8 AS varchar(max)) AS varbinary(max))
        FROM (SELECT g.value COLLATE Latin1_General_100_BIN2_UTF8 AS utf8 FROM (SELECT @json AS value) AS g) AS v;
        IF COALESCE(DATALENGTH(@content_type), 0) = 0
            SET @content_type = N'application/json';
    END;
    IF COALESCE(DATALENGTH(@idempotency_key), 0) = 0
        SET @idempotency_key = N'tx-' + LOWER(CONVERT(varchar(34),
            SUBSTRING(CAST(DATEDIFF_BIG(microsecond, CAST('1970-01-01' AS datetime2(6)), @now) AS binary(8)), 2, 7) + CRYPT_GEN_RANDOM(10), 2));
    EXEC queuebox.encode_name N'queue', @queue, @name OUTPUT;
    EXEC queuebox.encode_name N'content_type', @content_type;
    EXEC queuebox.encode_name N'idempotency_key', @idempotency_key, @idempotency OUTPUT;
    EXEC queuebox.encode_name N'ordering_key', @ordering_key, @ordering OUTPUT;
    EXEC queuebox.encode_name N'group_key', @group_key, @member OUTPUT;
    EXEC queuebox.encode_name N'batch_key', @batch_key, @batch OUTPUT;
    EXEC queuebox.encode_name N'batch_queue', @batch_queue, @home OUTPUT;
    EXEC queuebox.encode_name N'after_batch', @after_batch, @awaited OUTPUT;
    SET @problem = CASE
        WHEN DATALENGTH(@name) = 0 THEN N'queue_is_empty: pass the name of a queue'
        WHEN UNICODE(@queue) IN (9, 10, 11, 12, 13, 32) OR UNICODE(RIGHT(@queue, 1)) IN (9, 10, 11, 12, 13, 32)
            THEN N'queue_has_whitespace: the name must not start or end with whitespace'
        WHEN @payload IS NULL THEN N'payload_is_null: pass an empty value for a message without a payload'
        WHEN DATALENGTH(@payload) > 33554432 THEN N'payload_too_large: at most 32 MiB are allowed'
        WHEN @priority NOT BETWEEN -2147483648 AND 2147483647 THEN N'priority_out_of_range: pass a 32-bit integer'
        WHEN @max_attempts NOT BETWEEN 0 AND 2147483647 THEN N'max_attempts_out_of_range: pass 0 to 2147483647'
        WHEN @delay_ms NOT BETWEEN 0 AND 315360000000 THEN N'delay_out_of_range: delay_ms must be between 0 and 10 years'
        WHEN @delay_ms IS NOT NULL AND @available_time IS NOT NULL THEN N'delay_and_available_time: set only one of delay_ms and available_time'
        WHEN @available_time NOT BETWEEN 0 AND 7258118400000 THEN N'available_time_out_of_range: pass a time between 1970 and 2200'
        WHEN @expire_time NOT BETWEEN 0 AND 7258118400000 THEN N'expire_time_out_of_range: pass a time between 1970 and 2200'
        WHEN SUBSTRING(@ordering, 1, 1) = 0x1d
            THEN N'ordering_key_is_reserved: it must not start with U+001D'
        WHEN DATALENGTH(@home) > 0 AND DATALENGTH(@batch) = 0
            THEN N'batch_queue_without_batch_key: set batch_key too'
        WHEN UNICODE(@batch_queue) IN (9, 10, 11, 12, 13, 32) OR UNICODE(RIGHT(@batch_queue, 1)) IN (9, 10, 11, 12, 13, 32)
            THEN N'batch_queue_has_whitespace: the name must not start or end with whitespace'
        WHEN DATALENGTH(@awaited) > 0 AND DATALENGTH(@ordering) > 0
            THEN N'after_batch_and_ordering_key: set only one of after_batch and ordering_key'
        WHEN DATALENGTH(@awaited) > 0 AND @expire_time IS NOT NULL
            THEN N'after_batch_and_expire_time: set only one of after_batch and expire_time'
        WHEN DATALENGTH(@awaited) > 0 AND @awaited = @batch AND (DATALENGTH(@home) = 0 OR @home = @name)
            THEN N'after_batch_is_own_batch: a callback cannot be a member of the batch that it waits for'
        WHEN @require_success = 1 AND DATALENGTH(@awaited) = 0
            THEN N'require_success_without_after_batch: set after_batch too'
        WHEN @replace_pending = 1 AND DATALENGTH(@ordering) = 0
            THEN N'replace_pending_without_ordering_key: set ordering_key too'
        WHEN @replace_pending = 1 AND DATALENGTH(@batch) > 0 AND COALESCE(@batch_inherited, 0) = 0
            THEN N'batch_key_and_replace_pending: a debounced message cannot be a member of a batch'
        WHEN @max_delay_ms NOT BETWEEN 0 AND 315360000000 OR (@max_delay_ms > 0 AND @max_delay_ms < @delay_ms)
            THEN N'max_delay_out_of_range: max_delay_ms must be between delay_ms and 10 years'
        WHEN @max_delay_ms > 0 AND COALESCE(@replace_pending, 0) = 0
            THEN N'max_delay_without_replace_pending: set replace_pending too' END;
    EXEC queuebox.reject @problem;
    IF DATALENGTH(@member) = 0
        SET @member = NULL;
    IF DATALENGTH(@home) = 0
        SET @home = @name;
    -- A debounced message inherits no batch (F6).
    IF DATALENGTH(@batch) = 0 OR @replace_pending = 1
        SELECT @batch = NULL, @home = NULL;
    -- The arguments without a column are stored as storage.Flow.
    IF DATALENGTH(@awaited) > 0
        SET @flow = CONCAT(N'{"after_batch":"', STRING_ESCAPE(@after_batch, 'json'), N'","require_success":',
            CASE WHEN @require_success = 1 THEN N'true' ELSE N'false' END, N'}');
    IF @replace_pending = 1
        SET @flow = CONCAT(N'{"replace_pending":true,"max_delay_ms":', COALESCE(@max_delay_ms, 0), N'}');
    IF @group_inherited = 1 OR @batch_inherited = 1
        SET @flow = CONCAT(N'{"group_inherited":', CASE WHEN @group_inherited = 1 THEN N'true' ELSE N'false' END,
            N',"batch_inherited":', CASE WHEN @batch_inherited = 1 THEN N'true' ELSE N'false' END,
            CASE WHEN @flow IS NULL THEN N'}' ELSE CONCAT(N',', SUBSTRING(@flow, 2, DATALENGTH(@flow))) END);
    IF @attributes IS NOT NULL
        EXEC queuebox.check_map N'attributes', @attributes, 65536;
    IF @metadata IS NOT NULL
        EXEC queuebox.check_map N'metadata', @metadata, 4096;
    -- An error such as a lock timeout would end only this statement, and the caller's batch would
    -- continue to its commit.
    BEGIN TRY
        INSERT INTO queuebox.incoming (queue, priority, max_attempts, payload_bytes, delay_us, available_time, expire_time, create_time,
            content_type, ordering_key, group_key, batch_queue, batch_key, idempotency_key, attributes, metadata, flow, payload)
        VALUES (@name, COALESCE(@priority, 0), COALESCE(@max_attempts, 0), DATALENGTH(@payload), @delay_ms * 1000,
            DATEADD(millisecond, CAST(@available_time % 1000 AS int), DATEADD(second, CAST(@available_time / 1000 % 86400 AS int),
                DATEADD(day, CAST(@available_time / 86400000 AS int), CAST('1970-01-01' AS datetime2(6))))),
            DATEADD(millisecond, CAST(@expire_time % 1000 AS int), DATEADD(second, CAST(@expire_time / 1000 % 86400 AS int),
                DATEADD(day, CAST(@expire_time / 86400000 AS int), CAST('1970-01-01' AS datetime2(6))))),
            @now, COALESCE(@content_type, N''), @ordering, @member, @home, @batch, @idempotency, @attributes, @metadata, @flow, @payload);
    END TRY
    BEGIN CATCH
        THROW;
    END CATCH;
    SET @reference = @idempotency_key;
END;
-- +goose StatementEnd
