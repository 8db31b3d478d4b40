-- The QueueBox schema for SQLite. See docs/internals/adr/0003-sqlite.md for the design. Tables and
-- columns have the names that the statements of package sqlengine use. Times are Unix microseconds,
-- and text is compared by bytes. A message's position is twice its id, plus one if it has an
-- ordering key, a group or a flow. Migrate replaces the placeholder "now" with the clock.
--
-- An application may share the file, and Migrate looks for name collisions only before this first
-- migration. The objects that later migrations add must have names that start with "queuebox_".

-- +goose Up
CREATE TABLE queue (
    queue_id               INTEGER PRIMARY KEY,
    name                   TEXT    NOT NULL,
    create_time            INTEGER NOT NULL,
    version                INTEGER NOT NULL,
    paused                 INTEGER NOT NULL,
    default_lease_us       INTEGER NOT NULL,
    min_lease_us           INTEGER NOT NULL,
    max_lease_us           INTEGER NOT NULL,
    -- The maximum duration of an attempt (R8), or NULL if there is no limit.
    max_attempt_us         INTEGER,
    max_attempts           INTEGER NOT NULL,
    retry_min_us           INTEGER NOT NULL,
    retry_max_us           INTEGER NOT NULL,
    retry_multiplier       REAL    NOT NULL,
    retry_jitter           REAL    NOT NULL,
    max_in_flight          INTEGER NOT NULL,
    max_claims_per_second  REAL    NOT NULL,
    ordering_mode          INTEGER NOT NULL,
    completed_retention_us INTEGER NOT NULL,
    dead_retention_us      INTEGER NOT NULL,
    max_messages           INTEGER NOT NULL,
    -- storage.QueueSettings.Owners, or NULL if it is empty.
    owners                 TEXT,
    group_max_in_flight    INTEGER NOT NULL DEFAULT 0,
    group_max_claims_per_second REAL NOT NULL DEFAULT 0,
    -- storage.GroupOverrides, or NULL if there are none.
    group_overrides        TEXT,
    -- Derived from the three settings above: whether messages without a key form a group (G4).
    default_group          INTEGER NOT NULL DEFAULT 0,
    -- The key sweep has yet to apply changed settings to the keys after this name (G5), or NULL.
    key_cursor             TEXT
) STRICT;

CREATE UNIQUE INDEX queue_name ON queue (name);
CREATE INDEX queue_changed ON queue (key_cursor) WHERE key_cursor IS NOT NULL;

-- Holds the last message id assigned. Unlike AUTOINCREMENT, this counter needs only one update per
-- batch and provides the ids before the rows are inserted.
CREATE TABLE message_sequence (
    id   INTEGER PRIMARY KEY CHECK (id = 1),
    last INTEGER NOT NULL
) STRICT;

INSERT INTO message_sequence (id, last) VALUES (1, 0);

-- Deleted queues whose rows maintenance has yet to remove from the other tables.
CREATE TABLE deleted_queue (
    queue_id    INTEGER PRIMARY KEY,
    delete_time INTEGER NOT NULL
) STRICT;

-- One row per ordering key in use. blocked_by is the position of a dead message that blocks the key
-- (O7). It has an effect only while that message is dead and the queue uses BLOCK_ON_DEAD.
-- A name that starts with U+001D is a group, and the columns from admitted to wake_time hold its
-- core.GroupState. wake_time is when the key sweep must examine the key. replacing is a flow that
-- names a message that has yet to replace some older messages of the key (DB1).
CREATE TABLE ordering_key (
    key_id          INTEGER PRIMARY KEY AUTOINCREMENT,
    queue_id        INTEGER NOT NULL,
    name            TEXT    NOT NULL,
    blocked_by      INTEGER,
    replacing       TEXT,
    admitted        INTEGER NOT NULL DEFAULT 0,
    tokens          REAL    NOT NULL DEFAULT 0,
    unclaimed       INTEGER NOT NULL DEFAULT 0,
    token_time      INTEGER,
    wake_time       INTEGER
) STRICT;

CREATE UNIQUE INDEX ordering_key_name ON ordering_key (queue_id, name);
CREATE INDEX ordering_key_wake ON ordering_key (wake_time) WHERE wake_time IS NOT NULL;
CREATE INDEX ordering_key_turn ON ordering_key (queue_id, wake_time) WHERE wake_time IS NOT NULL;

-- One row per batch, under the id of its home queue. The columns hold a core.Batch, and queues is a
-- JSON object that maps queue ids to positions.
CREATE TABLE batch (
    queue_id         INTEGER NOT NULL,
    batch_key        TEXT    NOT NULL,
    create_time      INTEGER NOT NULL,
    unfinished_count INTEGER NOT NULL DEFAULT 0,
    completed_count  INTEGER NOT NULL DEFAULT 0,
    dead_count       INTEGER NOT NULL DEFAULT 0,
    cancelled_count  INTEGER NOT NULL DEFAULT 0,
    callback_count   INTEGER NOT NULL DEFAULT 0,
    strict_count     INTEGER NOT NULL DEFAULT 0,
    hold_count       INTEGER NOT NULL DEFAULT 0,
    released         INTEGER NOT NULL DEFAULT 0,
    cancelled        INTEGER NOT NULL DEFAULT 0,
    accepted         INTEGER NOT NULL DEFAULT 0,
    wake_time        INTEGER,
    queues           TEXT
) STRICT;

CREATE UNIQUE INDEX batch_name ON batch (queue_id, batch_key);
CREATE INDEX batch_wake ON batch (wake_time) WHERE wake_time IS NOT NULL;

-- Live (unfinished) messages. The payload is the last column so that a large one cannot push the
-- columns needed to claim, renew and settle onto a SQLite overflow page. neg_priority is the
-- negated priority, so that claim order is ascending in every column.
-- state: 0 pending, 1 processing, 3 settling.
-- stage: 0 ready, 1 delayed, 2 parked.
-- waits_for: why a message is parked. 0 it is not, 1 a slot in its group, 2 its ready time and then
-- a slot, 3 its ordering key, 4 the batch in after_batch.
CREATE TABLE message (
    id               INTEGER PRIMARY KEY,
    queue_id         INTEGER NOT NULL,
    stage            INTEGER NOT NULL,
    neg_priority     INTEGER NOT NULL,
    ready_time       INTEGER NOT NULL,
    state            INTEGER NOT NULL DEFAULT {{state.pending}},
    token            BLOB,
    lease_end        INTEGER,
    lease_us         INTEGER,
    claim_time       INTEGER,
    attempt          INTEGER NOT NULL DEFAULT 0,
    max_attempts     INTEGER NOT NULL,
    -- NULL if max_attempts is the message's own limit. Otherwise the queue's limit applies to the
    -- attempts after this one, and each claim updates max_attempts (S17).
    limit_base       INTEGER,
    worker_id        TEXT    NOT NULL DEFAULT '',
    cancel_requested INTEGER NOT NULL DEFAULT 0,
    -- Set with cancel_requested if a newer version arrives during a claim. The worker is not told.
    replaced         INTEGER NOT NULL DEFAULT 0,
    key_id           INTEGER,
    -- NULL unless the message is a member of a group. The empty name is the default group.
    group_key        TEXT,
    after_batch      TEXT,
    waits_for        INTEGER NOT NULL DEFAULT 0,
    -- The columns of message_group. They are NULL unless the message is a member or a waiting callback.
    wait_name        TEXT    GENERATED ALWAYS AS (coalesce(after_batch, group_key)) VIRTUAL,
    wait_rank        INTEGER GENERATED ALWAYS AS (CASE
        WHEN group_key IS NULL THEN NULL WHEN waits_for = {{waits.slot}} THEN neg_priority
        WHEN waits_for = {{waits.nothing}} THEN state <> {{state.pending}} ELSE 0 END) VIRTUAL,
    wait_time        INTEGER GENERATED ALWAYS AS (CASE WHEN waits_for IN ({{waits.slot}}, {{waits.time}}) THEN ready_time END) VIRTUAL,
    create_time      INTEGER NOT NULL,
    expire_time      INTEGER,
    -- When the message becomes undeliverable unless a worker acts (C18, E7, S14), or NULL.
    -- A claim or renewal changes it only for a member of a group, or if the lease is the last or
    -- outlasts expire_time.
    sweep_time       INTEGER GENERATED ALWAYS AS (CASE
        WHEN state = {{state.pending}} AND cancel_requested = 1 THEN create_time
        WHEN state = {{state.processing}} AND (cancel_requested = 1 OR expire_time < lease_end
            OR (max_attempts > 0 AND attempt >= max_attempts)
            OR group_key IS NOT NULL) THEN lease_end
        WHEN state < {{state.completed}} THEN expire_time END) VIRTUAL,
    wire_bytes       INTEGER NOT NULL,
    -- The settlement mark: the outcome recorded by a client transaction (E12).
    outcome          INTEGER,
    settle_time      INTEGER,
    mark_action      INTEGER,
    mark_delay_us    INTEGER,
    mark_dead_reason INTEGER,
    mark_reason_code TEXT,
    mark_error       TEXT,
    mark_result      BLOB,
    last_error       TEXT,
    reason_code      TEXT    NOT NULL DEFAULT '',
    content_type     TEXT    NOT NULL,
    idempotency_key  TEXT    NOT NULL,
    attributes       TEXT,
    -- storage.Metadata as JSON, or NULL if it is empty. SQL statements copy this value but never
    -- parse it.
    metadata         TEXT,
    -- storage.Flow as JSON, or NULL if it is zero.
    flow             TEXT,
    -- The last 10 failed attempts as a JSON array, or NULL if none has failed.
    attempt_history  TEXT,
    progress         TEXT,
    -- checkpoint_sequence orders the saves of the claim whose token is checkpoint_claim (CP2).
    checkpoint_claim BLOB,
    checkpoint_sequence INTEGER,
    checkpoint_data  BLOB,
    payload_bytes    INTEGER NOT NULL,
    payload          BLOB    NOT NULL
) STRICT;

-- A queue's messages by stage, with the ready set in claim order. SQLite appends the id (the rowid)
-- to every index entry. The lease columns are indexed only through sweep_time.
CREATE INDEX message_ready ON message (queue_id, stage, neg_priority, ready_time);
CREATE INDEX message_delayed ON message (queue_id, ready_time) WHERE stage = {{stage.delayed}};
CREATE INDEX message_key ON message (key_id) WHERE key_id IS NOT NULL;
-- Enforces at most one head per ordering key (O1).
CREATE UNIQUE INDEX message_head ON message (key_id) WHERE key_id IS NOT NULL
    AND (stage < {{stage.parked}} OR waits_for < {{waits.key}});
-- The members of each group and the waiting callbacks of each batch. See groups.sql in sqlengine.
CREATE INDEX message_group ON message (queue_id, waits_for, wait_name, wait_rank, wait_time) WHERE wait_name IS NOT NULL;
CREATE INDEX message_sweep ON message (queue_id, sweep_time) WHERE sweep_time IS NOT NULL;

-- Completed messages. Each row keeps its claim token, so that a retried Complete request can be
-- recognized without a row in the settlement table.
CREATE TABLE completed (
    id              INTEGER PRIMARY KEY,
    queue_id        INTEGER NOT NULL,
    finish_time     INTEGER NOT NULL,
    token           BLOB    NOT NULL,
    attempt         INTEGER NOT NULL,
    max_attempts    INTEGER NOT NULL,
    limit_base      INTEGER,
    priority        INTEGER NOT NULL,
    ready_time      INTEGER NOT NULL,
    create_time     INTEGER NOT NULL,
    claim_time      INTEGER,
    expire_time     INTEGER,
    worker_id       TEXT    NOT NULL,
    last_error      TEXT,
    reason_code     TEXT    NOT NULL,
    content_type    TEXT    NOT NULL,
    idempotency_key TEXT    NOT NULL,
    ordering_key    TEXT    NOT NULL,
    group_key       TEXT,
    -- The follow-ups enqueued by the completion (S10), as written by core.EncodeRefs.
    follow_ups      TEXT,
    attributes      TEXT,
    metadata        TEXT,
    flow            TEXT,
    attempt_history TEXT,
    progress        TEXT,
    payload_bytes   INTEGER NOT NULL,
    payload         BLOB    NOT NULL,
    result          BLOB
) STRICT;

CREATE INDEX completed_finish ON completed (queue_id, finish_time);

-- Dead (state 4) and cancelled (state 5) messages, with the token of their last claim. The action
-- column is 0 unless a settlement or revocation finished the message.
CREATE TABLE dead (
    id              INTEGER PRIMARY KEY,
    queue_id        INTEGER NOT NULL,
    state           INTEGER NOT NULL,
    finish_time     INTEGER NOT NULL,
    token           BLOB,
    action          INTEGER NOT NULL,
    dead_reason     INTEGER NOT NULL,
    attempt         INTEGER NOT NULL,
    max_attempts    INTEGER NOT NULL,
    limit_base      INTEGER,
    priority        INTEGER NOT NULL,
    ready_time      INTEGER NOT NULL,
    create_time     INTEGER NOT NULL,
    claim_time      INTEGER,
    expire_time     INTEGER,
    worker_id       TEXT    NOT NULL,
    last_error      TEXT,
    reason_code     TEXT    NOT NULL,
    content_type    TEXT    NOT NULL,
    idempotency_key TEXT    NOT NULL,
    ordering_key    TEXT    NOT NULL,
    group_key       TEXT,
    wire_bytes      INTEGER NOT NULL,
    attributes      TEXT,
    metadata        TEXT,
    flow            TEXT,
    attempt_history TEXT,
    progress        TEXT,
    checkpoint_data BLOB,
    payload_bytes   INTEGER NOT NULL,
    payload         BLOB    NOT NULL
) STRICT;

CREATE INDEX dead_finish ON dead (queue_id, state, finish_time);
CREATE INDEX dead_queue ON dead (queue_id);
-- The dead letters that a newer version of their ordering key replaces (DB1).
CREATE INDEX dead_key ON dead (queue_id, ordering_key) WHERE state = {{state.dead}} AND instr(flow, '"replace_pending":') > 0;

-- History of all settlements except completions (S5).
CREATE TABLE settlement (
    id             INTEGER NOT NULL,
    token          BLOB    NOT NULL,
    queue_id       INTEGER NOT NULL,
    action         INTEGER NOT NULL,
    outcome        INTEGER NOT NULL,
    dead_reason    INTEGER NOT NULL,
    settle_time    INTEGER NOT NULL,
    available_time INTEGER,
    PRIMARY KEY (id, token)
) STRICT, WITHOUT ROWID;

CREATE INDEX settlement_time ON settlement (queue_id, settle_time);

CREATE TABLE idempotency_key (
    queue_id     INTEGER NOT NULL,
    name         TEXT    NOT NULL,
    position     INTEGER NOT NULL,
    content_hash BLOB    NOT NULL,
    create_time  INTEGER NOT NULL,
    PRIMARY KEY (queue_id, name)
) STRICT, WITHOUT ROWID;

-- One row per Claim request that had a claim id and received messages, for claim replay (C14). The
-- held column contains the position (8 bytes, big-endian) and token (16 bytes) of each message.
CREATE TABLE claim_call (
    queue_id   INTEGER NOT NULL,
    claim_id   BLOB    NOT NULL,
    claim_time INTEGER NOT NULL,
    replayed   INTEGER NOT NULL DEFAULT 0,
    worker_id  TEXT    NOT NULL,
    held       BLOB    NOT NULL
) STRICT;

CREATE UNIQUE INDEX claim_call_id ON claim_call (queue_id, claim_id);
CREATE INDEX claim_call_time ON claim_call (claim_time, queue_id, claim_id);

-- Tracks the leases that count toward a queue's max_in_flight (L1). Each row (a slot) refers to a
-- claimed message, whose own row shows whether it is still leased. Claims reuse the slots of ended
-- leases.
CREATE TABLE claim_slot (
    queue_id INTEGER NOT NULL,
    slot     INTEGER NOT NULL,
    id       INTEGER NOT NULL,
    PRIMARY KEY (queue_id, slot)
) STRICT, WITHOUT ROWID;

-- One row per queue that has ever set max_in_flight or max_claims_per_second (L1, L2).
--   - rate, full_ns: the token bucket's refill rate, and when it will be full (Unix nanoseconds).
--   - in_flight: true if claims have recorded their leases in claim_slot since set_time.
--   - fill_time: when a claim next searches for older leases that are missing from claim_slot.
CREATE TABLE claim_limit (
    queue_id  INTEGER PRIMARY KEY,
    in_flight INTEGER NOT NULL,
    rate      REAL    NOT NULL DEFAULT 0,
    full_ns   INTEGER NOT NULL DEFAULT 0,
    set_time  INTEGER NOT NULL,
    fill_time INTEGER
) STRICT;

-- Messages enqueued by client transactions and not yet ingested (E12). Applications insert into this
-- table, so the columns from queue to payload are part of the SQL interface and take milliseconds;
-- see docs/reference/sql.md. ON CONFLICT REPLACE turns an explicit NULL into the default.
--
-- The defaults, views and triggers in this file run in the application's SQLite library, which may
-- be as old as 3.40.
CREATE TABLE incoming (
    id              INTEGER PRIMARY KEY AUTOINCREMENT,
    create_time     INTEGER NOT NULL DEFAULT ({{now}}),
    -- Whether a replica refused the row (E15), and why.
    refused         INTEGER NOT NULL DEFAULT 0,
    refusal         TEXT,
    payload_bytes   INTEGER GENERATED ALWAYS AS (length(CAST(payload AS BLOB))) STORED,
    queue           TEXT    NOT NULL,
    priority        INTEGER NOT NULL ON CONFLICT REPLACE DEFAULT 0,
    max_attempts    INTEGER NOT NULL ON CONFLICT REPLACE DEFAULT 0,
    delay_ms        INTEGER,
    available_time  INTEGER,
    expire_time     INTEGER,
    idempotency_key TEXT    NOT NULL ON CONFLICT REPLACE DEFAULT (printf('tx-%014x', {{now}}) || lower(hex(randomblob(10)))),
    ordering_key    TEXT    NOT NULL ON CONFLICT REPLACE DEFAULT '',
    -- incoming_normalize turns empty values of these three into NULL, and fills in batch_queue.
    group_key       TEXT,
    batch_key       TEXT,
    batch_queue     TEXT,
    -- incoming_flow derives flow from these six arguments. Replicas ignore them.
    after_batch     TEXT    NOT NULL ON CONFLICT REPLACE DEFAULT '',
    require_success INTEGER NOT NULL ON CONFLICT REPLACE DEFAULT 0,
    replace_pending INTEGER NOT NULL ON CONFLICT REPLACE DEFAULT 0,
    max_delay_ms    INTEGER NOT NULL ON CONFLICT REPLACE DEFAULT 0,
    group_inherited INTEGER NOT NULL ON CONFLICT REPLACE DEFAULT 0,
    batch_inherited INTEGER NOT NULL ON CONFLICT REPLACE DEFAULT 0,
    content_type    TEXT    NOT NULL ON CONFLICT REPLACE DEFAULT '',
    attributes      TEXT,
    metadata        TEXT,
    flow            TEXT,
    payload         ANY     NOT NULL
) STRICT;

CREATE INDEX incoming_key ON incoming (refused, queue, ordering_key, id);
CREATE INDEX incoming_queue ON incoming (refused, queue, id);
-- The waiting and refused members of each batch, which hold its callbacks.
CREATE INDEX incoming_batch ON incoming (batch_queue, batch_key) WHERE batch_key IS NOT NULL;

-- Repeats the validation of Enqueue. Unlike a CHECK constraint, a trigger can contain subqueries
-- and cannot be bypassed with INSERT OR IGNORE. json_valid comes first because the other JSON
-- functions also accept JSON5, which the server cannot decode.
-- +goose StatementBegin
CREATE TRIGGER incoming_check BEFORE INSERT ON incoming
BEGIN
    SELECT CASE
        WHEN coalesce(new.queue, '') = ''
            THEN RAISE(ABORT, 'queuebox: queue_is_empty: pass the name of a queue')
        WHEN length(CAST(new.queue AS BLOB)) > 255
            THEN RAISE(ABORT, 'queuebox: queue_too_long: at most 255 bytes are allowed')
        WHEN instr(CAST(new.queue AS BLOB), x'00')
            THEN RAISE(ABORT, 'queuebox: queue_contains_nul: NUL characters are not allowed')
        WHEN trim(new.queue, char(9, 10, 11, 12, 13, 32)) <> new.queue
            THEN RAISE(ABORT, 'queuebox: queue_has_whitespace: the name must not start or end with whitespace')
        WHEN new.payload IS NULL
            THEN RAISE(ABORT, 'queuebox: payload_is_null: pass an empty value for a message without a payload')
        WHEN length(CAST(new.payload AS BLOB)) > 33554432
            THEN RAISE(ABORT, 'queuebox: payload_too_large: at most 32 MiB are allowed')
        WHEN length(CAST(new.content_type AS BLOB)) > 255
            THEN RAISE(ABORT, 'queuebox: content_type_too_long: at most 255 bytes are allowed')
        WHEN instr(CAST(new.content_type AS BLOB), x'00')
            THEN RAISE(ABORT, 'queuebox: content_type_contains_nul: NUL characters are not allowed')
        WHEN length(CAST(new.idempotency_key AS BLOB)) > 255
            THEN RAISE(ABORT, 'queuebox: idempotency_key_too_long: at most 255 bytes are allowed')
        WHEN instr(CAST(new.idempotency_key AS BLOB), x'00')
            THEN RAISE(ABORT, 'queuebox: idempotency_key_contains_nul: NUL characters are not allowed')
        WHEN length(CAST(new.ordering_key AS BLOB)) > 255
            THEN RAISE(ABORT, 'queuebox: ordering_key_too_long: at most 255 bytes are allowed')
        WHEN instr(CAST(new.ordering_key AS BLOB), x'00')
            THEN RAISE(ABORT, 'queuebox: ordering_key_contains_nul: NUL characters are not allowed')
        WHEN length(CAST(new.group_key AS BLOB)) > 255
            THEN RAISE(ABORT, 'queuebox: group_key_too_long: at most 255 bytes are allowed')
        WHEN instr(CAST(new.group_key AS BLOB), x'00')
            THEN RAISE(ABORT, 'queuebox: group_key_contains_nul: NUL characters are not allowed')
        WHEN length(CAST(new.batch_key AS BLOB)) > 255
            THEN RAISE(ABORT, 'queuebox: batch_key_too_long: at most 255 bytes are allowed')
        WHEN instr(CAST(new.batch_key AS BLOB), x'00')
            THEN RAISE(ABORT, 'queuebox: batch_key_contains_nul: NUL characters are not allowed')
        WHEN length(CAST(new.batch_queue AS BLOB)) > 255
            THEN RAISE(ABORT, 'queuebox: batch_queue_too_long: at most 255 bytes are allowed')
        WHEN instr(CAST(new.batch_queue AS BLOB), x'00')
            THEN RAISE(ABORT, 'queuebox: batch_queue_contains_nul: NUL characters are not allowed')
        WHEN length(CAST(new.after_batch AS BLOB)) > 255
            THEN RAISE(ABORT, 'queuebox: after_batch_too_long: at most 255 bytes are allowed')
        WHEN instr(CAST(new.after_batch AS BLOB), x'00')
            THEN RAISE(ABORT, 'queuebox: after_batch_contains_nul: NUL characters are not allowed')
        WHEN new.priority NOT BETWEEN -2147483648 AND 2147483647
            THEN RAISE(ABORT, 'queuebox: priority_out_of_range: pass a 32-bit integer')
        WHEN new.max_attempts NOT BETWEEN 0 AND 2147483647
            THEN RAISE(ABORT, 'queuebox: max_attempts_out_of_range: pass 0 to 2147483647')
        WHEN new.delay_ms NOT BETWEEN 0 AND 315360000000
            THEN RAISE(ABORT, 'queuebox: delay_out_of_range: delay_ms must be between 0 and 10 years')
        WHEN new.delay_ms IS NOT NULL AND new.available_time IS NOT NULL
            THEN RAISE(ABORT, 'queuebox: delay_and_available_time: set only one of delay_ms and available_time')
        WHEN new.available_time NOT BETWEEN 0 AND 7258118400000
            THEN RAISE(ABORT, 'queuebox: available_time_out_of_range: pass a time between 1970 and 2200')
        WHEN new.expire_time NOT BETWEEN 0 AND 7258118400000
            THEN RAISE(ABORT, 'queuebox: expire_time_out_of_range: pass a time between 1970 and 2200')
        WHEN unicode(new.ordering_key) = 29
            THEN RAISE(ABORT, 'queuebox: ordering_key_is_reserved: it must not start with U+001D')
        WHEN new.batch_queue <> '' AND coalesce(new.batch_key, '') = ''
            THEN RAISE(ABORT, 'queuebox: batch_queue_without_batch_key: set batch_key too')
        WHEN trim(new.batch_queue, char(9, 10, 11, 12, 13, 32)) <> new.batch_queue
            THEN RAISE(ABORT, 'queuebox: batch_queue_has_whitespace: the name must not start or end with whitespace')
        WHEN new.after_batch <> '' AND new.ordering_key <> ''
            THEN RAISE(ABORT, 'queuebox: after_batch_and_ordering_key: set only one of after_batch and ordering_key')
        WHEN new.after_batch <> '' AND new.expire_time IS NOT NULL
            THEN RAISE(ABORT, 'queuebox: after_batch_and_expire_time: set only one of after_batch and expire_time')
        WHEN new.after_batch <> '' AND new.after_batch = new.batch_key AND coalesce(new.batch_queue, '') IN ('', new.queue)
            THEN RAISE(ABORT, 'queuebox: after_batch_is_own_batch: a callback cannot be a member of the batch that it waits for')
        WHEN new.require_success AND coalesce(new.after_batch, '') = ''
            THEN RAISE(ABORT, 'queuebox: require_success_without_after_batch: set after_batch too')
        WHEN new.replace_pending AND coalesce(new.ordering_key, '') = ''
            THEN RAISE(ABORT, 'queuebox: replace_pending_without_ordering_key: set ordering_key too')
        WHEN new.replace_pending AND new.batch_key <> '' AND NOT coalesce(new.batch_inherited, 0)
            THEN RAISE(ABORT, 'queuebox: batch_key_and_replace_pending: a debounced message cannot be a member of a batch')
        WHEN new.max_delay_ms NOT BETWEEN 0 AND 315360000000 OR (new.max_delay_ms > 0 AND new.max_delay_ms < new.delay_ms)
            THEN RAISE(ABORT, 'queuebox: max_delay_out_of_range: max_delay_ms must be between delay_ms and 10 years')
        WHEN new.max_delay_ms > 0 AND NOT coalesce(new.replace_pending, 0)
            THEN RAISE(ABORT, 'queuebox: max_delay_without_replace_pending: set replace_pending too')
    END;
    SELECT CASE
        WHEN NOT json_valid(new.attributes)
            THEN RAISE(ABORT, 'queuebox: attributes_not_json: pass a JSON object of strings')
        WHEN json_type(new.attributes) <> 'object' OR EXISTS (SELECT 1 FROM json_each(new.attributes) WHERE type <> 'text')
            THEN RAISE(ABORT, 'queuebox: attributes_not_string_map: pass a JSON object of strings')
        WHEN (SELECT count(*) FROM json_each(new.attributes)) > 64
            THEN RAISE(ABORT, 'queuebox: attributes_too_many: at most 64 entries are allowed')
        WHEN instr(replace(new.attributes, '\\', ''), '\u0000') OR instr(CAST(new.attributes AS BLOB), x'00')
            THEN RAISE(ABORT, 'queuebox: attributes_contain_nul: NUL characters are not allowed')
        WHEN (SELECT sum(length(CAST(key AS BLOB)) + length(CAST(value AS BLOB))) FROM json_each(new.attributes)) > 65536
            THEN RAISE(ABORT, 'queuebox: attributes_too_large: at most 65536 bytes are allowed')
    END WHERE new.attributes <> '';
    SELECT CASE
        WHEN NOT json_valid(new.metadata)
            THEN RAISE(ABORT, 'queuebox: metadata_not_json: pass a JSON object of strings')
        WHEN json_type(new.metadata) <> 'object' OR EXISTS (SELECT 1 FROM json_each(new.metadata) WHERE type <> 'text')
            THEN RAISE(ABORT, 'queuebox: metadata_not_string_map: pass a JSON object of strings')
        WHEN (SELECT count(*) FROM json_each(new.metadata)) > 64
            THEN RAISE(ABORT, 'queuebox: metadata_too_many: at most 64 entries are allowed')
        WHEN instr(replace(new.metadata, '\\', ''), '\u0000') OR instr(CAST(new.metadata AS BLOB), x'00')
            THEN RAISE(ABORT, 'queuebox: metadata_contain_nul: NUL characters are not allowed')
        WHEN (SELECT sum(length(CAST(key AS BLOB)) + length(CAST(value AS BLOB))) FROM json_each(new.metadata)) > 4096
            THEN RAISE(ABORT, 'queuebox: metadata_too_large: at most 4096 bytes are allowed')
    END WHERE new.metadata <> '';
END;
-- +goose StatementEnd

-- Stores a text payload as bytes, treats an empty string as an omitted argument, and makes the row's
-- own queue the default home of its batch.
-- +goose StatementBegin
CREATE TRIGGER incoming_normalize AFTER INSERT ON incoming
WHEN typeof(new.payload) <> 'blob' OR '' IN (new.idempotency_key, new.attributes, new.metadata, new.group_key, new.batch_key, new.batch_queue)
    OR (new.batch_key IS NOT NULL AND new.batch_queue IS NULL)
BEGIN
    UPDATE incoming
    SET payload = CAST(payload AS BLOB), attributes = nullif(attributes, ''), metadata = nullif(metadata, ''),
        group_key = nullif(group_key, ''), batch_key = nullif(batch_key, ''),
        batch_queue = iif(batch_key <> '', coalesce(nullif(batch_queue, ''), queue), NULL),
        idempotency_key = coalesce(nullif(idempotency_key, ''), printf('tx-%014x', create_time) || lower(hex(randomblob(10))))
    WHERE id = new.id;
END;
-- +goose StatementEnd

-- Stores the options of callbacks, debounce and follow-ups as storage.Flow.
-- +goose StatementBegin
CREATE TRIGGER incoming_flow AFTER INSERT ON incoming
WHEN new.after_batch <> '' OR new.replace_pending OR new.group_inherited OR new.batch_inherited
BEGIN
    UPDATE incoming
    SET flow = json_set(
        iif(replace_pending,
            json_object('replace_pending', json('true'), 'max_delay_ms', max_delay_ms),
            json_object('after_batch', after_batch, 'require_success', json(iif(require_success, 'true', 'false')))),
        '$.group_inherited', json(iif(group_inherited, 'true', 'false')),
        '$.batch_inherited', json(iif(batch_inherited, 'true', 'false'))),
        -- A debounced message inherits no batch (F6).
        batch_key = iif(replace_pending, NULL, batch_key),
        batch_queue = iif(replace_pending, NULL, batch_queue)
    WHERE id = new.id;
END;
-- +goose StatementEnd

-- Messages that client transactions have settled and the server has not yet finished (E12).
CREATE TABLE marked (
    seq      INTEGER PRIMARY KEY AUTOINCREMENT,
    queue_id INTEGER NOT NULL,
    id       INTEGER NOT NULL,
    key_id   INTEGER
) STRICT;

CREATE INDEX marked_queue ON marked (queue_id, seq);

-- Lists a message in the marked table when a client transaction writes its settlement mark.
-- +goose StatementBegin
CREATE TRIGGER message_marked AFTER UPDATE OF outcome ON message WHEN new.state = {{state.settling}}
    AND old.state = {{state.processing}}
BEGIN
    INSERT INTO marked (queue_id, id, key_id) VALUES (new.queue_id, new.id, new.key_id);
END;
-- +goose StatementEnd

-- SQLite has no procedures. Instead, an application inserts its arguments into an empty view, whose
-- trigger does the work.
CREATE VIEW queuebox_mark (raises, action, queue, message_id, claim_token, delay_ms, reason_code, error, result) AS
SELECT NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL WHERE 0;

-- Records the outcome of a claim in the message's row (a settlement mark). The statement holds the
-- write lock from its start, so the row cannot change after the fence is checked (S13).
--
-- If raises is set, a lost claim rolls back the transaction. Otherwise the inserted row is skipped,
-- so that RETURNING yields nothing; a malformed claim then counts as lost and the delay is clamped,
-- as version 1 of GetTransactionSql requires.
--
-- Characters 13 to 25 of a message id hold the position in base32. The token is decoded to
-- hexadecimal. The checksums are not verified.
--
-- Indexes: queue_name, primary keys.
-- +goose StatementBegin
CREATE TRIGGER queuebox_mark_insert INSTEAD OF INSERT ON queuebox_mark
BEGIN
    SELECT CASE
        WHEN length(CAST(new.result AS BLOB)) > 33554432
            THEN RAISE(ABORT, 'queuebox: result_too_large: at most 32 MiB are allowed')
        WHEN length(CAST(new.reason_code AS BLOB)) > 255
            THEN RAISE(ABORT, 'queuebox: reason_code_too_long: at most 255 bytes are allowed')
        WHEN instr(CAST(new.reason_code AS BLOB), x'00')
            THEN RAISE(ABORT, 'queuebox: reason_code_contains_nul: NUL characters are not allowed')
        WHEN new.raises AND coalesce(new.queue, '') = ''
            THEN RAISE(ABORT, 'queuebox: queue_is_empty: pass the name of a queue')
        WHEN new.raises AND CAST(new.delay_ms AS INTEGER) NOT BETWEEN 0 AND 315360000000
            THEN RAISE(ABORT, 'queuebox: delay_out_of_range: delay_ms must be between 0 and 10 years')
        WHEN (length(CAST(new.message_id AS BLOB)) = 45 AND new.message_id GLOB 'm*' AND new.message_id NOT GLOB '*[^0-9a-hjkmnp-tv-z]*') IS NOT 1
            THEN iif(new.raises, RAISE(ABORT, 'queuebox: message_id_malformed: pass the value exactly as the server returned it'), RAISE(IGNORE))
        WHEN (length(CAST(new.claim_token AS BLOB)) = 33 AND new.claim_token GLOB 't*' AND new.claim_token NOT GLOB '*[^0-9a-hjkmnp-tv-z]*') IS NOT 1
            THEN iif(new.raises, RAISE(ABORT, 'queuebox: claim_token_malformed: pass the value exactly as the server returned it'), RAISE(IGNORE))
    END;
    UPDATE message
    SET state = {{state.settling}}, lease_end = 9223372036854775807, mark_action = new.action, settle_time = {{now}},
        mark_reason_code = CAST(new.reason_code AS TEXT), mark_result = CAST(new.result AS BLOB),
        (outcome, mark_dead_reason, mark_delay_us) = (
            WITH RECURSIVE decided (outcome) AS (
                SELECT CASE
                    -- A dead letter could be redriven after its successor (DB4).
                    WHEN new.action = {{action.dead_letter}} AND message.replaced THEN {{outcome.cancelled}}
                    WHEN new.action <> {{action.retry}} THEN new.action
                    WHEN message.cancel_requested THEN {{outcome.cancelled}}
                    WHEN message.expire_time <= {{now}} OR message.max_attempts BETWEEN 1 AND message.attempt THEN {{outcome.dead}}
                    ELSE {{outcome.retried}} END
            ),
            -- The queue's retry policy: min * multiplier ^ (attempt - 1), capped at max.
            backoff (n, us, multiplier, max_us, jitter) AS (
                SELECT 1, 1.0 * retry_min_us, retry_multiplier, retry_max_us, retry_jitter FROM queue WHERE name = new.queue
                UNION ALL
                SELECT n + 1, us * multiplier, multiplier, max_us, jitter FROM backoff WHERE n < min(message.attempt, 1000) AND us < max_us
            )
            SELECT d.outcome,
                CASE WHEN d.outcome <> {{outcome.dead}} THEN {{reason.none}}
                    WHEN new.action = {{action.dead_letter}} THEN {{reason.rejected}}
                    WHEN message.expire_time <= {{now}} THEN {{reason.expired}} ELSE {{reason.attempts_exhausted}} END,
                CASE WHEN d.outcome = {{outcome.retried}} THEN 1000 * min(315360000000, max(0, CAST(coalesce(new.delay_ms, (
                    SELECT min(us, max_us) / 1000.0 * (1 - jitter * (random() & 9007199254740991) / 9007199254740992.0)
                    FROM backoff ORDER BY n DESC LIMIT 1)) AS INTEGER))) END
            FROM decided AS d),
        -- Truncate to 2000 bytes on a character boundary (S9).
        mark_error = CASE WHEN length(CAST(new.error AS BLOB)) <= 2000 THEN CAST(new.error AS TEXT)
            ELSE CAST(substr(CAST(new.error AS BLOB), 1, CASE
                WHEN hex(substr(CAST(new.error AS BLOB), 2001, 1)) NOT BETWEEN '80' AND 'BF' THEN 2000
                WHEN hex(substr(CAST(new.error AS BLOB), 2000, 1)) NOT BETWEEN '80' AND 'BF' THEN 1999
                WHEN hex(substr(CAST(new.error AS BLOB), 1999, 1)) NOT BETWEEN '80' AND 'BF' THEN 1998
                ELSE 1997 END) AS TEXT) END
    -- Fence: id, state, token and lease. The subqueries decode the id and the token from base32.
    WHERE id = (
            WITH RECURSIVE position (n, v) AS (
                SELECT 13, (instr('0123456789abcdefghjkmnpqrstvwxyz', substr(new.message_id, 13, 1)) - 1) & 15
                UNION ALL
                SELECT n + 1, (v << 5) | (instr('0123456789abcdefghjkmnpqrstvwxyz', substr(new.message_id, n + 1, 1)) - 1) FROM position WHERE n < 25
            )
            SELECT v >> 1 FROM position WHERE n = 25)
        AND (key_id IS NULL AND group_key IS NULL AND flow IS NULL) = instr('0123456789abcdefghjkmnpqrstvwxyz', substr(new.message_id, 25, 1)) & 1
        AND queue_id = (SELECT q.queue_id FROM queue AS q WHERE q.name = new.queue)
        AND state = {{state.processing}}
        AND hex(token) = (
            WITH RECURSIVE digits (n, v) AS (
                SELECT 0, ''
                UNION ALL
                SELECT n + 1, v || printf('%X', 15 & ((
                    ((instr('0123456789abcdefghjkmnpqrstvwxyz', substr(new.claim_token, 2 + n * 4 / 5, 1)) - 1) << 5)
                    | (instr('0123456789abcdefghjkmnpqrstvwxyz', substr(new.claim_token, 3 + n * 4 / 5, 1)) - 1)) >> (6 - n * 4 % 5)))
                FROM digits WHERE n < 32
            )
            SELECT v FROM digits WHERE n = 32)
        AND lease_end > {{now}};
    SELECT iif(new.raises, RAISE(ROLLBACK, 'queuebox: claim_lost: the transaction was rolled back'), RAISE(IGNORE)) WHERE changes() = 0;
END;
-- +goose StatementEnd

CREATE VIEW queuebox_complete (queue, message_id, claim_token, result) AS SELECT NULL, NULL, NULL, NULL WHERE 0;

-- +goose StatementBegin
CREATE TRIGGER queuebox_complete_insert INSTEAD OF INSERT ON queuebox_complete
BEGIN
    INSERT INTO queuebox_mark (raises, action, queue, message_id, claim_token, result)
    VALUES (1, {{action.complete}}, new.queue, new.message_id, new.claim_token, new.result);
END;
-- +goose StatementEnd

CREATE VIEW queuebox_retry (queue, message_id, claim_token, delay_ms, error) AS SELECT NULL, NULL, NULL, NULL, NULL WHERE 0;

-- +goose StatementBegin
CREATE TRIGGER queuebox_retry_insert INSTEAD OF INSERT ON queuebox_retry
BEGIN
    INSERT INTO queuebox_mark (raises, action, queue, message_id, claim_token, delay_ms, error)
    VALUES (1, {{action.retry}}, new.queue, new.message_id, new.claim_token, new.delay_ms, new.error);
END;
-- +goose StatementEnd

CREATE VIEW queuebox_dead_letter (queue, message_id, claim_token, reason_code, error) AS SELECT NULL, NULL, NULL, NULL, NULL WHERE 0;

-- +goose StatementBegin
CREATE TRIGGER queuebox_dead_letter_insert INSTEAD OF INSERT ON queuebox_dead_letter
BEGIN
    INSERT INTO queuebox_mark (raises, action, queue, message_id, claim_token, reason_code, error)
    VALUES (1, {{action.dead_letter}}, new.queue, new.message_id, new.claim_token, new.reason_code, new.error);
END;
-- +goose StatementEnd

-- How claims were settled, by a settlement mark or through the API. A revocation (action 5) is not a
-- settlement. A view has no parameters, so the query in docs/reference/sql.md decodes the message id
-- itself, which lets it use the primary keys. token_prefix is the part of a claim token that does not
-- depend on its checksum.
CREATE VIEW queuebox_outcome (queue, id, token_prefix, outcome, dead_reason, settle_time, available_time) AS
SELECT (SELECT q.name FROM queue AS q WHERE q.queue_id = f.queue_id), f.id,
    (WITH RECURSIVE letters (n, v) AS (
        SELECT 0, 't'
        UNION ALL
        SELECT n + 1, v || substr('0123456789abcdefghjkmnpqrstvwxyz', 1 + (31 & ((
            ((instr('0123456789ABCDEF', substr(hex(f.token), 1 + n * 5 / 4, 1)) - 1) << 4)
            | (instr('0123456789ABCDEF', substr(hex(f.token), 2 + n * 5 / 4, 1)) - 1)) >> (3 - n % 4))), 1)
        FROM letters WHERE n < 25
    ) SELECT v FROM letters WHERE n = 25),
    CASE f.outcome WHEN {{outcome.completed}} THEN 'COMPLETED' WHEN {{outcome.retried}} THEN 'RETRIED'
        WHEN {{outcome.dead}} THEN 'DEAD' WHEN {{outcome.released}} THEN 'RELEASED' ELSE 'CANCELLED' END,
    CASE f.dead_reason WHEN {{reason.rejected}} THEN 'REJECTED'
        WHEN {{reason.attempts_exhausted}} THEN 'ATTEMPTS_EXHAUSTED' WHEN {{reason.expired}} THEN 'EXPIRED' ELSE '' END,
    f.settle_time / 1000, f.available_time / 1000
FROM (
    -- The casts give a column the same affinity in every branch. Without that, SQLite reads whole
    -- tables instead of moving the query's conditions into the branches.
    SELECT queue_id, id, token, outcome, mark_dead_reason AS dead_reason, settle_time,
        CAST(settle_time + mark_delay_us AS INTEGER) AS available_time
    FROM message WHERE state = {{state.settling}}
    UNION ALL
    SELECT queue_id, id, token, outcome, dead_reason, settle_time, available_time FROM settlement WHERE action <> {{action.revoke}}
    UNION ALL
    SELECT queue_id, id, token, CAST({{outcome.completed}} AS INTEGER), CAST({{reason.none}} AS INTEGER), finish_time,
        CAST(NULL AS INTEGER) FROM completed
    UNION ALL
    SELECT queue_id, id, token, CAST(iif(state = {{state.cancelled}}, {{outcome.cancelled}},
        {{outcome.dead}}) AS INTEGER), dead_reason, finish_time, CAST(NULL AS INTEGER)
    FROM dead WHERE action NOT IN ({{action.none}}, {{action.revoke}})
) AS f;

-- Small values that replicas share, such as stored schedules and lists of workers. Every write sets
-- a new random version.
CREATE TABLE shared_record (
    kind       TEXT    NOT NULL,
    name       TEXT    NOT NULL,
    version    INTEGER NOT NULL,
    write_time INTEGER NOT NULL,
    body       BLOB    NOT NULL
) STRICT;
CREATE UNIQUE INDEX shared_record_name ON shared_record (kind, name);
CREATE INDEX shared_record_written ON shared_record (kind, write_time);
