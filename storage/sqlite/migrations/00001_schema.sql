-- The QueueBox schema for SQLite. See docs/internals/adr/0003-sqlite.md for the design. Tables and
-- columns have the names that the statements of package sqlengine use. Times are Unix microseconds,
-- and text is compared by bytes. A message's position is twice its id, plus one if it has an
-- ordering key.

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
    max_messages           INTEGER NOT NULL
) STRICT;

CREATE UNIQUE INDEX queue_name ON queue (name);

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
CREATE TABLE ordering_key (
    key_id     INTEGER PRIMARY KEY AUTOINCREMENT,
    queue_id   INTEGER NOT NULL,
    name       TEXT    NOT NULL,
    blocked_by INTEGER
) STRICT;

CREATE UNIQUE INDEX ordering_key_name ON ordering_key (queue_id, name);

-- Live (unfinished) messages. The payload is the last column so that a large one cannot push the
-- columns needed to claim, renew and settle onto a SQLite overflow page. neg_priority is the
-- negated priority, so that claim order is ascending in every column.
-- state: 0 pending, 1 processing, 3 settling.
-- stage: 0 ready, 1 delayed, 2 parked behind the head of its ordering key.
CREATE TABLE message (
    id               INTEGER PRIMARY KEY,
    queue_id         INTEGER NOT NULL,
    stage            INTEGER NOT NULL,
    neg_priority     INTEGER NOT NULL,
    ready_time       INTEGER NOT NULL,
    state            INTEGER NOT NULL DEFAULT 0,
    token            BLOB,
    lease_end        INTEGER,
    lease_us         INTEGER,
    claim_time       INTEGER,
    attempt          INTEGER NOT NULL DEFAULT 0,
    max_attempts     INTEGER NOT NULL,
    worker_id        TEXT    NOT NULL DEFAULT '',
    cancel_requested INTEGER NOT NULL DEFAULT 0,
    key_id           INTEGER,
    create_time      INTEGER NOT NULL,
    expire_time      INTEGER,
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
    -- The last 10 failed attempts as a JSON array, or NULL if none has failed.
    attempt_history  TEXT,
    payload_bytes    INTEGER NOT NULL,
    payload          BLOB    NOT NULL
) STRICT;

-- A queue's messages by stage, with the ready set in claim order. SQLite appends the id (the rowid)
-- to every index entry. The lease columns are not indexed.
CREATE INDEX message_ready ON message (queue_id, stage, neg_priority, ready_time);
CREATE INDEX message_delayed ON message (queue_id, ready_time) WHERE stage = 1;
CREATE INDEX message_key ON message (key_id) WHERE key_id IS NOT NULL;
-- Enforces at most one head per ordering key (O1).
CREATE UNIQUE INDEX message_head ON message (key_id) WHERE stage < 2 AND key_id IS NOT NULL;

-- Completed messages. Each row keeps its claim token, so that a retried Complete request can be
-- recognized without a row in the settlement table.
CREATE TABLE completed (
    id              INTEGER PRIMARY KEY,
    queue_id        INTEGER NOT NULL,
    finish_time     INTEGER NOT NULL,
    token           BLOB    NOT NULL,
    attempt         INTEGER NOT NULL,
    max_attempts    INTEGER NOT NULL,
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
    -- The follow-ups enqueued by the completion (S10), as written by core.EncodeRefs.
    follow_ups      TEXT,
    attributes      TEXT,
    metadata        TEXT,
    attempt_history TEXT,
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
    wire_bytes      INTEGER NOT NULL,
    attributes      TEXT,
    metadata        TEXT,
    attempt_history TEXT,
    payload_bytes   INTEGER NOT NULL,
    payload         BLOB    NOT NULL
) STRICT;

CREATE INDEX dead_finish ON dead (queue_id, state, finish_time);
CREATE INDEX dead_queue ON dead (queue_id);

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

-- Messages enqueued by client transactions and not yet ingested (E12). The constraints repeat the
-- validation of Enqueue, and clients see their names in errors.
CREATE TABLE incoming (
    id              INTEGER PRIMARY KEY AUTOINCREMENT,
    queue           TEXT    NOT NULL,
    create_time     INTEGER NOT NULL,
    -- Clients pass milliseconds.
    delay_ms        INTEGER,
    available_ms    INTEGER,
    expire_ms       INTEGER,
    delay_us        ANY GENERATED ALWAYS AS (1000 * delay_ms),
    available_time  ANY GENERATED ALWAYS AS (1000 * available_ms),
    expire_time     ANY GENERATED ALWAYS AS (1000 * expire_ms),
    priority        INTEGER NOT NULL,
    max_attempts    INTEGER NOT NULL,
    idempotency_key TEXT    NOT NULL,
    ordering_key    TEXT    NOT NULL,
    content_type    TEXT    NOT NULL,
    attributes      TEXT,
    metadata        TEXT,
    -- 1 if a replica has refused the row (E15), with the reason in refusal.
    refused         INTEGER NOT NULL DEFAULT 0,
    refusal         TEXT,
    payload         BLOB    NOT NULL,
    payload_bytes   ANY GENERATED ALWAYS AS (length(payload)),
    CONSTRAINT payload_too_large CHECK (length(payload) <= 33554432),
    CONSTRAINT content_type_too_long CHECK (length(CAST(content_type AS BLOB)) <= 255),
    CONSTRAINT idempotency_key_too_long CHECK (length(CAST(idempotency_key AS BLOB)) <= 255),
    CONSTRAINT ordering_key_too_long CHECK (length(CAST(ordering_key AS BLOB)) <= 255),
    CONSTRAINT content_type_contains_nul CHECK (instr(CAST(content_type AS BLOB), x'00') = 0),
    CONSTRAINT idempotency_key_contains_nul CHECK (instr(CAST(idempotency_key AS BLOB), x'00') = 0),
    CONSTRAINT ordering_key_contains_nul CHECK (instr(CAST(ordering_key AS BLOB), x'00') = 0),
    CONSTRAINT priority_out_of_range CHECK (priority BETWEEN -2147483648 AND 2147483647),
    CONSTRAINT max_attempts_out_of_range CHECK (max_attempts BETWEEN 0 AND 2147483647),
    CONSTRAINT delay_out_of_range CHECK (delay_ms BETWEEN 0 AND 315360000000),
    CONSTRAINT delay_and_available_time CHECK (delay_ms IS NULL OR available_ms IS NULL),
    CONSTRAINT available_time_out_of_range CHECK (available_ms BETWEEN 0 AND 7258118400000),
    CONSTRAINT expire_time_out_of_range CHECK (expire_ms BETWEEN 0 AND 7258118400000)
) STRICT;
CREATE INDEX incoming_key ON incoming (refused, queue, ordering_key, id);

-- Validates attributes in a trigger, because CHECK constraints cannot contain subqueries.
-- +goose StatementBegin
CREATE TRIGGER incoming_attributes BEFORE INSERT ON incoming WHEN new.attributes IS NOT NULL
BEGIN
    -- The other JSON functions also accept JSON5, which the server cannot decode.
    SELECT RAISE(ABORT, 'CHECK constraint failed: attributes_not_json') WHERE NOT json_valid(new.attributes);
    SELECT RAISE(ABORT, 'CHECK constraint failed: attributes_not_string_map')
        WHERE json_type(new.attributes) <> 'object' OR EXISTS (SELECT 1 FROM json_each(new.attributes) WHERE type <> 'text');
    SELECT RAISE(ABORT, 'CHECK constraint failed: attributes_too_many')
        WHERE (SELECT count(*) FROM json_each(new.attributes)) > 64;
    SELECT RAISE(ABORT, 'CHECK constraint failed: attributes_contain_nul')
        WHERE EXISTS (SELECT 1 FROM json_each(new.attributes)
            WHERE instr(CAST(key AS BLOB), x'00') > 0 OR instr(CAST(value AS BLOB), x'00') > 0);
    SELECT RAISE(ABORT, 'CHECK constraint failed: attributes_too_large')
        WHERE (SELECT sum(length(CAST(key AS BLOB)) + length(CAST(value AS BLOB))) FROM json_each(new.attributes)) > 65536;
END;
-- +goose StatementEnd

-- Messages that client transactions have settled and the server has not yet finished (E12).
CREATE TABLE marked (
    seq      INTEGER PRIMARY KEY AUTOINCREMENT,
    queue_id INTEGER NOT NULL,
    id       INTEGER NOT NULL,
    key_id   INTEGER
) STRICT;

-- Lists a message in the marked table when a client transaction writes its settlement mark. The
-- client's statement cannot write both tables, because SQLite does not allow UPDATE in a CTE.
-- +goose StatementBegin
CREATE TRIGGER message_marked AFTER UPDATE OF outcome ON message WHEN new.state = 3 AND old.state = 1
BEGIN
    SELECT RAISE(ABORT, 'CHECK constraint failed: reason_code_too_long') WHERE length(CAST(new.mark_reason_code AS BLOB)) > 255;
    SELECT RAISE(ABORT, 'CHECK constraint failed: reason_code_contains_nul') WHERE instr(CAST(new.mark_reason_code AS BLOB), x'00') > 0;
    SELECT RAISE(ABORT, 'CHECK constraint failed: result_too_large') WHERE length(new.mark_result) > 33554432;
    INSERT INTO marked (queue_id, id, key_id) VALUES (new.queue_id, new.id, new.key_id);
END;
-- +goose StatementEnd

-- One row per replica, with the list of its workers. Row 0 asks the replicas to write their rows.
-- See docs/internals/adr/0015-worker-list.md.
CREATE TABLE replica_report (
    id         INTEGER PRIMARY KEY,
    write_time INTEGER NOT NULL,
    body       BLOB    NOT NULL
) STRICT;
