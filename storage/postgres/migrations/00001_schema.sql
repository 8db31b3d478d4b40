-- The QueueBox schema for PostgreSQL. See docs/internals/adr/0002-postgres-layout.md for the
-- design. Migrate creates the queuebox schema beforehand, because it also holds the version table.

-- +goose Up

-- Queues and their settings. Durations are in microseconds.
CREATE TABLE queuebox.queue (
    queue_id                bigint PRIMARY KEY,
    name                    text COLLATE "C" NOT NULL,
    version                 bigint NOT NULL DEFAULT 1,
    create_time             timestamptz NOT NULL,
    paused                  boolean NOT NULL,
    default_lease_us        bigint NOT NULL,
    min_lease_us            bigint NOT NULL,
    max_lease_us            bigint NOT NULL,
    -- The maximum duration of an attempt (R8), or NULL if there is no limit.
    max_attempt_us          bigint,
    max_attempts            integer NOT NULL,
    retry_min_us            bigint NOT NULL,
    retry_max_us            bigint NOT NULL,
    retry_multiplier        double precision NOT NULL,
    retry_jitter            double precision NOT NULL,
    max_in_flight           integer NOT NULL,
    max_claims_per_second   double precision NOT NULL,
    ordering_mode           smallint NOT NULL,
    completed_retention_us  bigint NOT NULL,
    dead_retention_us       bigint NOT NULL,
    max_messages            bigint NOT NULL,
    -- storage.QueueSettings.Owners.
    owners                  text NOT NULL,
    -- The limits of each group (G1, G6), and storage.GroupOverrides or NULL.
    group_in_flight         integer NOT NULL,
    group_rate              double precision NOT NULL,
    group_overrides         jsonb,
    -- The key sweep has yet to apply changed settings to the keys after this name (G5), or NULL.
    key_cursor              text COLLATE "C",
    CONSTRAINT queue_name_key UNIQUE (name)
);
CREATE INDEX queue_changed ON queuebox.queue (queue_id) WHERE key_cursor IS NOT NULL;

-- Generates message positions for all queues. Positions increase and may have gaps. The sequence
-- yields multiples of four. A message that has a group or a batch, or is a callback, adds three.
-- Any other with an ordering key adds one. The position alone thus shows what a change must lock.
CREATE SEQUENCE queuebox.message_position AS bigint INCREMENT BY 4 START WITH 4;

-- Deleted queues whose rows maintenance has yet to remove from the other tables.
CREATE TABLE queuebox.deleted_queue (
    queue_id     bigint PRIMARY KEY,
    delete_time  timestamptz NOT NULL
);

-- One row per ordering key or group in use. A group's name starts with storage.GroupPrefix. Locking
-- the row locks the key. blocked_by is the position of a dead message that blocks the key (O7); it
-- has no effect once that message is gone.
CREATE TABLE queuebox.ordering_key (
    key_id           bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    queue_id         bigint NOT NULL,
    blocked_by       bigint,
    -- No live message of the key, or unclaimed member of the group, has a lower position. Index
    -- scans start here to skip the entries of finished messages, which an old snapshot preserves.
    -- A key is never deleted on its evidence.
    first_position   bigint NOT NULL DEFAULT 0,
    -- When the key sweep must examine the key, or NULL if it need not.
    wake_time        timestamptz,
    -- core.GroupState, except for what group_count holds.
    tokens           double precision NOT NULL DEFAULT 0,
    unclaimed        bigint NOT NULL DEFAULT 0,
    token_time       timestamptz,
    -- Like first_position, for a group's deferred and waiting members. See groupBounds.
    first_deferred   timestamptz,
    first_waiting    jsonb,
    -- The newest version of the key as JSON, while it has yet to supersede an older one (DB1).
    replacement      text,
    name             text COLLATE "C" NOT NULL,
    CONSTRAINT ordering_key_name_key UNIQUE (queue_id, name)
);
-- Only queries that repeat the first predicate can use that index, so the planner cannot confuse them.
CREATE INDEX ordering_key_wake ON queuebox.ordering_key (wake_time) WHERE wake_time > '-infinity';
CREATE INDEX ordering_key_turn ON queuebox.ordering_key (queue_id, wake_time) WHERE wake_time IS NOT NULL;

-- The number of admitted members of each group that has had any. The group's lock protects the row.
-- It can change in every transaction, and an old snapshot preserves all its versions. Readers
-- therefore look for the highest revision, which skips most of them. See "next_revision".
CREATE TABLE queuebox.group_count (
    key_id    bigint NOT NULL,
    revision  bigint NOT NULL,
    admitted  bigint NOT NULL,
    CONSTRAINT group_count_pkey PRIMARY KEY (key_id, revision)
) WITH (fillfactor = 70, autovacuum_vacuum_cost_delay = 0);

-- One row per batch, which is never updated. Locking the row locks the batch.
CREATE TABLE queuebox.batch_lock (
    queue_id   bigint NOT NULL,
    batch_key  text COLLATE "C" NOT NULL,
    CONSTRAINT batch_lock_pkey PRIMARY KEY (queue_id, batch_key)
);

-- The record of each batch (core.Batch), by its home queue. revision is as in group_count.
CREATE TABLE queuebox.batch (
    queue_id     bigint NOT NULL,
    revision     bigint NOT NULL,
    unfinished   bigint NOT NULL DEFAULT 0,
    completed    bigint NOT NULL DEFAULT 0,
    dead         bigint NOT NULL DEFAULT 0,
    cancelled    bigint NOT NULL DEFAULT 0,
    callbacks    bigint NOT NULL DEFAULT 0,
    strict       bigint NOT NULL DEFAULT 0,
    holds        bigint NOT NULL DEFAULT 0,
    create_time  timestamptz NOT NULL,
    wake_time    timestamptz,
    is_released  boolean NOT NULL DEFAULT false,
    is_cancelled boolean NOT NULL DEFAULT false,
    is_accepted  boolean NOT NULL DEFAULT false,
    batch_key    text COLLATE "C" NOT NULL,
    -- storage.Batch.Queues as JSON.
    queues       text,
    CONSTRAINT batch_pkey PRIMARY KEY (queue_id, batch_key, revision)
) WITH (fillfactor = 70, autovacuum_vacuum_cost_delay = 0);
CREATE INDEX batch_wake ON queuebox.batch (wake_time) WHERE wake_time IS NOT NULL;

-- Live (unfinished) messages. A claim, renewal or settlement mark changes no indexed value except,
-- rarely, sweep_time. Those updates are therefore heap-only tuple (HOT) updates and use the space
-- left by the fillfactor. The members of groups are the exception.
-- state: 0 pending, 1 processing, 3 settling.
-- stage: 0 ready, 1 delayed, 2 parked behind its ordering key or batch. A member of a group is
-- never delayed: it is 3, waiting for a slot, or 4, deferred until it is due.
CREATE TABLE queuebox.message (
    queue_id          bigint NOT NULL,
    position          bigint NOT NULL,
    ready_time        timestamptz NOT NULL,
    create_time       timestamptz NOT NULL,
    lease_end         timestamptz,
    claim_time        timestamptz,
    expire_time       timestamptz,
    -- When the message becomes undeliverable unless a worker acts (C18, E7, S14), or NULL.
    -- A claim or renewal changes it only if the lease is the last, outlasts expire_time, or is that
    -- of a member, which only the sweep can requeue (G3).
    sweep_time        timestamptz GENERATED ALWAYS AS (CASE
        WHEN state = {{state.pending}} AND cancel_requested THEN create_time
        WHEN state = {{state.processing}} AND (cancel_requested OR expire_time < lease_end
            OR (max_attempts > 0 AND attempt >= max_attempts)
            OR group_key IS NOT NULL) THEN lease_end
        WHEN state < {{state.completed}} THEN expire_time END) STORED,
    key_id            bigint,
    token             uuid,
    lease_ms          integer,
    priority          integer NOT NULL,
    attempt           integer NOT NULL DEFAULT 0,
    max_attempts      integer NOT NULL,
    -- NULL if max_attempts is the message's own limit. Otherwise the queue's limit applies to the
    -- attempts after this one, and each claim updates max_attempts (S17).
    limit_base        integer,
    payload_bytes     integer NOT NULL,
    wire_bytes        integer NOT NULL,
    stage             smallint NOT NULL,
    state             smallint NOT NULL DEFAULT {{state.pending}},
    cancel_requested  boolean NOT NULL DEFAULT false,
    -- The request comes from a newer version (DB4), so the worker is not asked to stop.
    replaced          boolean NOT NULL DEFAULT false,
    -- NULL unless the message is an admitted member. An index on state would end all HOT updates.
    unclaimed         boolean GENERATED ALWAYS AS (CASE WHEN group_key IS NOT NULL
        AND stage = {{stage.ready}} THEN state = {{state.pending}} END) STORED,
    -- The settlement mark: the outcome recorded by a client transaction (E12).
    outcome           smallint,
    mark_action       smallint,
    mark_dead_reason  smallint,
    settle_time       timestamptz,
    mark_delay_us     bigint,
    mark_error        text,
    mark_reason_code  text,
    mark_result       bytea,
    worker_id         text,
    last_error        text,
    reason_code       text,
    content_type      text NOT NULL,
    idempotency_key   text COLLATE "C",
    -- NULL, here and in completed and dead, if the message has no group. '' is the default group.
    group_key         text COLLATE "C",
    -- The batch that a callback waits for (F1), or NULL once it is released.
    after_batch       text COLLATE "C",
    attributes        jsonb,
    -- storage.Metadata as JSON, or NULL if it is empty. Statements only copy it.
    metadata          text,
    -- storage.Flow as JSON, or NULL if it is zero.
    flow              text,
    -- The latest failed attempts (S16), or NULL if none has failed. See column.DecodeAttempts.
    attempt_history   jsonb,
    progress          text,
    -- checkpoint_sequence orders the saves of the claim whose token is checkpoint_claim (CP2).
    checkpoint_claim  uuid,
    checkpoint_sequence bigint,
    checkpoint_data   bytea,
    -- NULL, here and in completed and dead, if the payload is in large_payload.
    payload           bytea,
    CONSTRAINT message_pkey PRIMARY KEY (queue_id, position)
) WITH (
    fillfactor = 40,
    autovacuum_vacuum_scale_factor = 0.01,
    autovacuum_vacuum_threshold = 5000,
    autovacuum_vacuum_insert_scale_factor = 0.1,
    autovacuum_analyze_scale_factor = 0.2,
    autovacuum_analyze_threshold = 20000,
    autovacuum_vacuum_cost_delay = 0,
    toast.autovacuum_vacuum_scale_factor = 0.02,
    toast.autovacuum_vacuum_cost_delay = 0
);
-- Ready messages in claim order.
CREATE INDEX message_ready ON queuebox.message (queue_id, priority DESC, ready_time, position) WHERE stage = {{stage.ready}};
-- Delayed messages have a separate index so that claims do not scan them.
CREATE INDEX message_delayed ON queuebox.message (queue_id, ready_time, position) WHERE stage = {{stage.delayed}};
-- Delayed messages in claim order, for when more are due than one claim can take. Only this index
-- has the expression, so the planner cannot mistake one of the two for the other.
CREATE INDEX message_due ON queuebox.message (queue_id, priority DESC, (ready_time AT TIME ZONE 'UTC'), position)
    WHERE stage = {{stage.delayed}};
-- The head of each ordering key. The key's lock ensures that there is only one (O1).
CREATE INDEX message_head ON queuebox.message (key_id, position) WHERE stage <> {{stage.parked}} AND key_id IS NOT NULL;
-- The parked messages of each key in delivery order.
CREATE INDEX message_parked ON queuebox.message (key_id, position) WHERE stage = {{stage.parked}} AND key_id IS NOT NULL;
-- The members of each group, by core.Place.
CREATE INDEX message_admitted ON queuebox.message (queue_id, group_key, unclaimed, position) WHERE unclaimed IS NOT NULL;
CREATE INDEX message_waiting ON queuebox.message (queue_id, group_key, priority DESC, ready_time,
    position) WHERE stage = {{stage.waiting}};
CREATE INDEX message_deferred ON queuebox.message (queue_id, group_key, ready_time, position) WHERE stage = {{stage.deferred}};
CREATE INDEX message_callback ON queuebox.message (queue_id, after_batch, position) WHERE after_batch IS NOT NULL;
CREATE INDEX message_sweep ON queuebox.message (queue_id, sweep_time, position) WHERE sweep_time IS NOT NULL;

-- Completed messages. Each row keeps its claim token, so a repeated Complete request can be
-- recognized without a row in the settlement table.
CREATE TABLE queuebox.completed (
    queue_id         bigint NOT NULL,
    position         bigint NOT NULL,
    finish_time      timestamptz NOT NULL,
    create_time      timestamptz NOT NULL,
    ready_time       timestamptz NOT NULL,
    claim_time       timestamptz,
    expire_time      timestamptz,
    token            uuid NOT NULL,
    priority         integer NOT NULL,
    attempt          integer NOT NULL,
    max_attempts     integer NOT NULL,
    limit_base       integer,
    payload_bytes    integer NOT NULL,
    worker_id        text,
    last_error       text,
    reason_code      text,
    content_type     text NOT NULL,
    ordering_key     text COLLATE "C",
    group_key        text COLLATE "C",
    idempotency_key  text COLLATE "C",
    attributes       jsonb,
    metadata         text,
    flow             text,
    attempt_history  jsonb,
    progress         text,
    result           bytea,
    -- The follow-ups enqueued by the completion (S10): the queue id, position and create time
    -- (Unix microseconds) of each.
    follow_ups       bigint[],
    payload          bytea,
    CONSTRAINT completed_pkey PRIMARY KEY (queue_id, position)
) WITH (
    autovacuum_vacuum_cost_delay = 0,
    toast.autovacuum_vacuum_cost_delay = 0
);
-- Used by retention and statistics. The predicate is always true, but only queries that repeat it
-- can use the index. This keeps the planner from choosing the index for lookups by position.
CREATE INDEX completed_finish ON queuebox.completed (queue_id, finish_time) WHERE finish_time > '-infinity';

-- Dead (state 4) and canceled (state 5) messages. action is 0 if the message ended without a
-- settlement.
CREATE TABLE queuebox.dead (
    queue_id         bigint NOT NULL,
    position         bigint NOT NULL,
    finish_time      timestamptz NOT NULL,
    create_time      timestamptz NOT NULL,
    ready_time       timestamptz NOT NULL,
    claim_time       timestamptz,
    expire_time      timestamptz,
    token            uuid,
    priority         integer NOT NULL,
    attempt          integer NOT NULL,
    max_attempts     integer NOT NULL,
    limit_base       integer,
    payload_bytes    integer NOT NULL,
    wire_bytes       integer NOT NULL,
    state            smallint NOT NULL,
    action           smallint NOT NULL,
    dead_reason      smallint NOT NULL,
    worker_id        text,
    last_error       text,
    reason_code      text,
    content_type     text NOT NULL,
    ordering_key     text COLLATE "C",
    group_key        text COLLATE "C",
    idempotency_key  text COLLATE "C",
    attributes       jsonb,
    metadata         text,
    flow             text,
    attempt_history  jsonb,
    progress         text,
    checkpoint_data  bytea,
    payload          bytea,
    CONSTRAINT dead_pkey PRIMARY KEY (queue_id, position)
);
-- Lets retention delete the oldest rows first. See completed_finish for the predicate.
CREATE INDEX dead_finish ON queuebox.dead (queue_id, state, finish_time) WHERE finish_time > '-infinity';
-- The dead letters that a newer version of their key supersedes (DB5).
CREATE INDEX dead_replaceable ON queuebox.dead (queue_id, ordering_key, position)
    WHERE state = {{state.dead}} AND strpos(flow, '"replace_pending":') > 0;

-- Payloads that are too large to copy each time their message is claimed or changes tables. A row
-- is inserted and deleted with its message, and never updated. See queries/payload.sql.
CREATE TABLE queuebox.large_payload (
    queue_id  bigint NOT NULL,
    position  bigint NOT NULL,
    payload   bytea NOT NULL,
    CONSTRAINT large_payload_pkey PRIMARY KEY (queue_id, position)
) WITH (
    autovacuum_vacuum_cost_delay = 0,
    toast.autovacuum_vacuum_cost_delay = 0
);

-- History of all settlements except completions (S5).
CREATE TABLE queuebox.settlement (
    queue_id        bigint NOT NULL,
    position        bigint NOT NULL,
    token           uuid NOT NULL,
    settle_time     timestamptz NOT NULL,
    available_time  timestamptz,
    action          smallint NOT NULL,
    outcome         smallint NOT NULL,
    dead_reason     smallint NOT NULL,
    CONSTRAINT settlement_pkey PRIMARY KEY (queue_id, position, token)
) WITH (autovacuum_vacuum_cost_delay = 0);
-- Used by retention. The comment on completed_finish explains the predicate.
CREATE INDEX settlement_time ON queuebox.settlement (queue_id, settle_time) WHERE settle_time > '-infinity';

-- Maps each idempotency key to its message.
CREATE TABLE queuebox.idempotency_key (
    queue_id      bigint NOT NULL,
    key           text COLLATE "C" NOT NULL,
    position      bigint NOT NULL,
    create_time   timestamptz NOT NULL,
    content_hash  bytea NOT NULL,
    CONSTRAINT idempotency_key_pkey PRIMARY KEY (queue_id, key)
);

-- One row per Claim call that had a claim id and received messages, for claim replay (C14).
CREATE TABLE queuebox.claim_call (
    queue_id    bigint NOT NULL,
    claim_id    uuid NOT NULL,
    claim_time  timestamptz NOT NULL,
    replayed    boolean NOT NULL DEFAULT false,
    worker_id   text NOT NULL,
    positions   bigint[] NOT NULL,
    tokens      uuid[] NOT NULL,
    CONSTRAINT claim_call_pkey PRIMARY KEY (queue_id, claim_id)
) WITH (
    fillfactor = 80,
    autovacuum_vacuum_scale_factor = 0.05,
    autovacuum_vacuum_cost_delay = 0
);
-- Lets Maintain delete the oldest rows first.
CREATE INDEX claim_call_time ON queuebox.claim_call (claim_time);

-- One row per queue that has ever had max_in_flight or max_claims_per_second set (L1, L2). Claims
-- lock the row to serialize limit checks, but do not normally update it. fill_time is when
-- limit_fill next searches for leases granted before max_in_flight was set.
CREATE TABLE queuebox.claim_limit (
    queue_id   bigint PRIMARY KEY,
    in_flight  boolean NOT NULL,
    set_time   timestamptz NOT NULL,
    fill_time  timestamptz
);

-- The usage of each queue's in-flight and rate limits. Claims append a row instead of updating one.
-- A queue's newest row holds the max_claims_per_second token bucket (L2) and describes the lease
-- list (L1), which consists of the positions in the rows from first_seq on. The list includes every
-- leased message. It may also include duplicates and messages whose leases have ended. Maintain
-- deletes the rows before first_seq.
CREATE TABLE queuebox.claim_usage (
    queue_id   bigint NOT NULL,
    seq        bigint GENERATED ALWAYS AS IDENTITY,
    rate       double precision NOT NULL,
    full_ns    bigint NOT NULL,
    -- NULL if the list starts with this row.
    first_seq  bigint,
    -- The length of the list.
    listed     bigint NOT NULL,
    positions  bigint[],
    CONSTRAINT claim_usage_pkey PRIMARY KEY (queue_id, seq)
) WITH (
    toast.autovacuum_vacuum_cost_delay = 0,
    autovacuum_vacuum_scale_factor = 0.05,
    autovacuum_vacuum_cost_delay = 0
);

-- Messages enqueued by client transactions and not yet ingested (E12). seq orders the rows of an
-- ordering key (O10), so its sequence must not cache values. The primary key starts with the id of
-- the inserting transaction (xid), so that ingest_scan can skip the obsolete versions of rows
-- already ingested. Rows are short-lived, so payloads that fit in a page are not compressed.
CREATE TABLE queuebox.incoming (
    xid              xid8 NOT NULL DEFAULT pg_current_xact_id(),
    seq              bigint GENERATED BY DEFAULT AS IDENTITY,
    priority         integer NOT NULL,
    max_attempts     integer NOT NULL,
    wire_bytes       integer NOT NULL,
    delay_us         bigint,
    available_time   timestamptz,
    expire_time      timestamptz,
    create_time      timestamptz NOT NULL,
    queue            text COLLATE "C" NOT NULL,
    content_type     text NOT NULL,
    ordering_key     text COLLATE "C",
    group_key        text COLLATE "C",
    -- The names of the batch's home queue and of the batch. Both are NULL without a batch.
    batch_queue      text COLLATE "C",
    batch_key        text COLLATE "C",
    idempotency_key  text COLLATE "C" NOT NULL,
    attributes       jsonb,
    metadata         text,
    flow             text,
    -- Why a replica refused the row (E15), or NULL if the row is waiting.
    refusal          text,
    payload          bytea NOT NULL,
    CONSTRAINT incoming_pkey PRIMARY KEY (xid, seq)
) WITH (
    toast_tuple_target = 8160,
    autovacuum_vacuum_scale_factor = 0.02,
    autovacuum_vacuum_cost_delay = 0
);
CREATE INDEX incoming_key ON queuebox.incoming (queue, ordering_key, seq) WHERE ordering_key IS NOT NULL AND refusal IS NULL;
-- The waiting rows of a queue, oldest first. Only a statement that repeats "seq > 0" can use this
-- index, which keeps the planner from choosing it to find a key or a row. The last two columns let
-- a scan pass over ingested rows, and over rows with a key, without reading the table.
CREATE INDEX incoming_queue ON queuebox.incoming (queue, seq, xid, (ordering_key IS NULL)) WHERE seq > 0 AND refusal IS NULL;
CREATE INDEX incoming_refused ON queuebox.incoming (queue, seq) WHERE refusal IS NOT NULL;
-- The rows that a newer version supersedes (DB5). A refused row stays here when it is retried.
CREATE INDEX incoming_replaceable ON queuebox.incoming (queue, ordering_key, seq) WHERE strpos(flow, '"replace_pending":') > 0;
-- The waiting and refused members of each batch, which hold its callbacks.
CREATE INDEX incoming_batch ON queuebox.incoming (batch_queue, batch_key) WHERE batch_key IS NOT NULL;

-- Messages that client transactions have settled and the server has not yet finished (E12).
CREATE TABLE queuebox.marked (
    xid       xid8 NOT NULL DEFAULT pg_current_xact_id(),
    seq       bigint GENERATED ALWAYS AS IDENTITY,
    queue_id  bigint NOT NULL,
    position  bigint NOT NULL,
    CONSTRAINT marked_pkey PRIMARY KEY (xid, seq)
) WITH (
    autovacuum_vacuum_scale_factor = 0.02,
    autovacuum_vacuum_cost_delay = 0
);
-- Lets queues take turns. Its condition and last column serve as those of incoming_queue do.
CREATE INDEX marked_queue ON queuebox.marked (queue_id, seq, xid) WHERE queue_id > 0;

-- Small values that replicas share, such as stored schedules and lists of workers. Every write sets
-- a new random version.
CREATE TABLE queuebox.shared_record (
    kind        text COLLATE "C" NOT NULL,
    name        text COLLATE "C" NOT NULL,
    version     bigint NOT NULL,
    write_time  timestamptz NOT NULL,
    body        bytea NOT NULL,
    PRIMARY KEY (kind, name)
);
-- See completed_finish for the predicate.
CREATE INDEX shared_record_written ON queuebox.shared_record (kind, write_time) WHERE write_time > '-infinity';

-- The SQL interface for client transactions (E12); see docs/reference/sql.md. The documented
-- functions run with their owner's privileges and a fixed search_path, so a client needs only
-- EXECUTE. The helper functions that they call run with their caller's privileges.

-- Wakes the replicas when a transaction that enqueued or settled a message commits. Transactions
-- that send a notification commit one at a time, so only the holder of an advisory lock sends one.
-- The others are committing at the same moment, and a replica that wakes polls again shortly.
-- The trigger's arguments are the notification's payload and the lock.
-- +goose StatementBegin
CREATE FUNCTION queuebox.wake() RETURNS trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF coalesce(lower(current_setting('queuebox.notify', true)), '') NOT IN ('off', 'false', 'no', '0')
        AND pg_try_advisory_xact_lock(TG_ARGV[1]::bigint) THEN
        PERFORM pg_notify('queuebox', TG_ARGV[0]);
    END IF;
    RETURN NULL;
END
$$;
REVOKE EXECUTE ON FUNCTION queuebox.wake FROM PUBLIC;
-- +goose StatementEnd
CREATE CONSTRAINT TRIGGER incoming_wake AFTER INSERT ON queuebox.incoming
    DEFERRABLE INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION queuebox.wake('incoming', '7420742074207426');
CREATE CONSTRAINT TRIGGER marked_wake AFTER INSERT ON queuebox.marked
    DEFERRABLE INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION queuebox.wake('client_tx', '7420742074207425');

-- Checks that an argument is a JSON object of strings within the limits. Returns an upper bound on
-- its size in a response (C13).
-- +goose StatementBegin
CREATE FUNCTION queuebox.map_bytes(argument text, map jsonb, max_bytes integer) RETURNS integer
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    entries bigint;
    bytes bigint;
    strings boolean := false;
BEGIN
    IF jsonb_typeof(map) = 'object' THEN
        SELECT count(*), coalesce(sum(octet_length(e.key) + octet_length(e.value #>> '{}')), 0),
            coalesce(bool_and(jsonb_typeof(e.value) = 'string'), true)
        INTO entries, bytes, strings FROM jsonb_each(map) e;
    END IF;
    IF NOT strings OR entries > 64 OR bytes > max_bytes THEN
        RAISE invalid_parameter_value USING MESSAGE = 'queuebox: ' || argument || CASE
            WHEN NOT strings THEN '_not_string_map: pass a JSON object whose values are strings'
            WHEN entries > 64 THEN '_too_many: at most 64 entries are allowed'
            ELSE '_too_large: at most ' || max_bytes || ' bytes are allowed' END;
    END IF;
    RETURN bytes + 16 * entries;
END
$$;
REVOKE EXECUTE ON FUNCTION queuebox.map_bytes FROM PUBLIC;
-- +goose StatementEnd

-- Checks the names and the types of the options of enqueue. A JSON null is an option that is unset.
-- +goose StatementBegin
CREATE FUNCTION queuebox.check_options(options jsonb) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    types constant jsonb := '{"batch_key": "string", "batch_queue": "string", "after_batch": "string",
        "require_success": "boolean", "replace_pending": "boolean", "max_delay_ms": "number",
        "group_inherited": "boolean", "batch_inherited": "boolean"}';
    given record;
    wanted text;
    problem text;
BEGIN
    IF jsonb_typeof(options) <> 'object' THEN
        RAISE invalid_parameter_value USING MESSAGE = 'queuebox: options_not_object: pass a JSON object';
    END IF;
    FOR given IN SELECT e.key, jsonb_typeof(e.value) AS kind, e.value #>> '{}' AS value FROM jsonb_each(options) e LOOP
        wanted := types ->> given.key;
        problem := CASE
            WHEN wanted IS NULL THEN 'options_unknown_name: there is no option ' || left(given.key, 64)
            WHEN given.kind = 'null' THEN NULL
            WHEN wanted = 'string' AND given.kind <> wanted THEN given.key || '_not_text: pass a string'
            WHEN wanted = 'string' AND octet_length(given.value) > 255 THEN given.key || '_too_long: at most 255 bytes are allowed'
            WHEN wanted = 'boolean' AND given.kind <> wanted THEN given.key || '_not_boolean: pass true or false'
            WHEN wanted = 'number' AND (given.kind <> wanted OR given.value COLLATE "C" !~ '^-?[0-9]+([.]0+)?$')
                THEN given.key || '_not_integer: pass an integer'
        END;
        IF problem IS NOT NULL THEN
            RAISE invalid_parameter_value USING MESSAGE = 'queuebox: ' || problem;
        END IF;
    END LOOP;
END
$$;
REVOKE EXECUTE ON FUNCTION queuebox.check_options FROM PUBLIC;
-- +goose StatementEnd

-- Appends a message to the incoming table and returns its reference. It reads no table, so it
-- cannot block or cause a serialization failure. With anycompatible, an untyped literal is text.
-- The payload's type is checked before any cast, because a cast from a user-defined type would run
-- that user's code with the owner's privileges.
--
-- Add a new argument to "options". A change of the signature would drop the users' grants.
-- +goose StatementBegin
CREATE FUNCTION queuebox.enqueue(
    queue text, payload anycompatible, content_type text DEFAULT NULL, attributes jsonb DEFAULT NULL,
    metadata jsonb DEFAULT NULL, idempotency_key text DEFAULT NULL, ordering_key text DEFAULT NULL,
    priority bigint DEFAULT NULL, delay_ms bigint DEFAULT NULL, available_time timestamptz DEFAULT NULL,
    max_attempts bigint DEFAULT NULL, expire_time timestamptz DEFAULT NULL, group_key text DEFAULT NULL,
    options jsonb DEFAULT NULL
) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    kind regtype := pg_typeof(payload);
    created timestamptz := clock_timestamp();
    body bytea;
    problem text;
    batch_key text;
    batch_queue text;
    after_batch text;
    require_success boolean;
    replace_pending boolean;
    max_delay_ms numeric;
    group_inherited boolean;
    batch_inherited boolean;
    flow text;
    -- Starts at storage.WireOverhead.
    wire integer := 3022;
BEGIN
    IF options IS NOT NULL THEN
        PERFORM queuebox.check_options(options);
        batch_key := nullif(options ->> 'batch_key', '');
        batch_queue := nullif(options ->> 'batch_queue', '');
        after_batch := nullif(options ->> 'after_batch', '');
        require_success := (options ->> 'require_success')::boolean;
        replace_pending := (options ->> 'replace_pending')::boolean;
        max_delay_ms := (options ->> 'max_delay_ms')::numeric;
        group_inherited := (options ->> 'group_inherited')::boolean;
        batch_inherited := (options ->> 'batch_inherited')::boolean;
    END IF;
    IF kind = 'bytea'::regtype THEN
        body := payload;
    ELSIF kind IN ('jsonb'::regtype, 'json'::regtype) THEN
        body := convert_to(payload::text, 'UTF8');
        content_type := coalesce(nullif(content_type, ''), 'application/json');
    ELSIF kind IN ('text'::regtype, 'varchar'::regtype) THEN
        body := convert_to(payload::text, 'UTF8');
    ELSE
        problem := 'payload_has_wrong_type: pass jsonb, json, text or bytea, such as to_jsonb(value)';
    END IF;
    problem := coalesce(problem, CASE
        WHEN coalesce(queue, '') = '' THEN 'queue_is_empty: pass the name of a queue'
        WHEN octet_length(queue) > 255 THEN 'queue_too_long: at most 255 bytes are allowed'
        WHEN queue COLLATE "C" ~ '^[[:space:]]|[[:space:]]$' THEN 'queue_has_whitespace: the name must not start or end with whitespace'
        WHEN body IS NULL THEN 'payload_is_null: pass an empty value for a message without a payload'
        WHEN octet_length(body) > 33554432 THEN 'payload_too_large: at most 32 MiB are allowed'
        WHEN octet_length(content_type) > 255 THEN 'content_type_too_long: at most 255 bytes are allowed'
        WHEN octet_length(idempotency_key) > 255 THEN 'idempotency_key_too_long: at most 255 bytes are allowed'
        WHEN octet_length(ordering_key) > 255 THEN 'ordering_key_too_long: at most 255 bytes are allowed'
        WHEN priority NOT BETWEEN -2147483648 AND 2147483647 THEN 'priority_out_of_range: pass a 32-bit integer'
        WHEN max_attempts NOT BETWEEN 0 AND 2147483647 THEN 'max_attempts_out_of_range: pass 0 to 2147483647'
        WHEN octet_length(group_key) > 255 THEN 'group_key_too_long: at most 255 bytes are allowed'
        WHEN ascii(ordering_key) = 29 THEN 'ordering_key_is_reserved: the key must not start with U+001D'
    END);
    -- PL/pgSQL prepares each expression that it reaches once per transaction, so the checks of rare
    -- arguments are separate.
    IF num_nonnulls(delay_ms, available_time, expire_time) > 0 THEN
        problem := coalesce(problem, CASE
            WHEN delay_ms NOT BETWEEN 0 AND 315360000000 THEN 'delay_out_of_range: delay_ms must be between 0 and 10 years'
            WHEN delay_ms IS NOT NULL AND available_time IS NOT NULL THEN 'delay_and_available_time: set only one of delay_ms and available_time'
            WHEN available_time NOT BETWEEN '1970-01-01 00:00:00+00' AND '2200-01-01 00:00:00+00'
                THEN 'available_time_out_of_range: pass a time between 1970 and 2200'
            WHEN expire_time NOT BETWEEN '1970-01-01 00:00:00+00' AND '2200-01-01 00:00:00+00'
                THEN 'expire_time_out_of_range: pass a time between 1970 and 2200'
        END);
    END IF;
    IF options IS NOT NULL THEN
        problem := coalesce(problem, CASE
            WHEN batch_queue IS NOT NULL AND batch_key IS NULL THEN 'batch_queue_without_batch_key: set batch_key too'
            WHEN batch_queue COLLATE "C" ~ '^[[:space:]]|[[:space:]]$'
                THEN 'batch_queue_has_whitespace: the name must not start or end with whitespace'
            WHEN after_batch IS NOT NULL AND ordering_key <> '' THEN 'after_batch_and_ordering_key: set only one of after_batch and ordering_key'
            WHEN after_batch IS NOT NULL AND expire_time IS NOT NULL THEN 'after_batch_and_expire_time: set only one of after_batch and expire_time'
            WHEN after_batch = batch_key COLLATE "C" AND coalesce(batch_queue, queue) = queue COLLATE "C"
                THEN 'after_batch_is_own_batch: a callback cannot be a member of the batch that it waits for'
            WHEN require_success AND after_batch IS NULL THEN 'require_success_without_after_batch: set after_batch too'
            WHEN replace_pending AND coalesce(ordering_key, '') = '' THEN 'replace_pending_without_ordering_key: set ordering_key too'
            WHEN replace_pending AND batch_key IS NOT NULL AND batch_inherited IS NOT TRUE
                THEN 'batch_key_and_replace_pending: a debounced message cannot be a member of a batch'
            WHEN max_delay_ms <> 0 AND replace_pending IS NOT TRUE THEN 'max_delay_without_replace_pending: set replace_pending too'
            WHEN max_delay_ms <> 0 AND max_delay_ms NOT BETWEEN coalesce(delay_ms, 0) AND 315360000000
                THEN 'max_delay_out_of_range: max_delay_ms must be between delay_ms and 10 years'
        END);
    END IF;
    IF problem IS NOT NULL THEN
        RAISE invalid_parameter_value USING MESSAGE = 'queuebox: ' || problem;
    END IF;
    IF attributes IS NOT NULL THEN
        wire := wire + queuebox.map_bytes('attributes', attributes, 65536);
    END IF;
    IF metadata IS NOT NULL THEN
        wire := wire + queuebox.map_bytes('metadata', metadata, 4096);
    END IF;
    IF after_batch IS NOT NULL OR replace_pending OR group_inherited OR batch_inherited THEN
        flow := jsonb_strip_nulls(jsonb_build_object('after_batch', after_batch, 'require_success', nullif(require_success, false),
            'replace_pending', nullif(replace_pending, false), 'max_delay_ms', nullif(max_delay_ms::bigint, 0),
            'group_inherited', nullif(group_inherited, false), 'batch_inherited', nullif(batch_inherited, false)));
        -- Leave room for the fields that are set later, as column.DecodeIncoming does.
        wire := wire + octet_length(flow) + 200;
    END IF;
    IF replace_pending THEN
        -- A debounced message inherits no batch (F6).
        batch_key := NULL;
        batch_queue := NULL;
    ELSIF batch_key IS NOT NULL THEN
        batch_queue := coalesce(batch_queue, queue);
    END IF;
    IF coalesce(idempotency_key, '') = '' THEN
        idempotency_key := 'tx-' || lpad(to_hex((extract(epoch FROM created) * 1000000)::bigint), 14, '0')
            || encode(substr(uuid_send(gen_random_uuid()), 8), 'hex');
    END IF;
    INSERT INTO queuebox.incoming (queue, priority, max_attempts, delay_us, available_time, expire_time, create_time,
        content_type, ordering_key, group_key, batch_queue, batch_key, idempotency_key, attributes, metadata, flow, payload, wire_bytes)
    VALUES (queue, coalesce(priority, 0), coalesce(max_attempts, 0), delay_ms * 1000, available_time, expire_time, created,
        coalesce(content_type, ''), nullif(ordering_key, ''), nullif(group_key, ''), batch_queue, batch_key, idempotency_key,
        attributes, nullif(metadata, '{}')::text, flow, body,
        wire + octet_length(body) + octet_length(concat(queue, content_type, ordering_key, group_key, batch_queue, batch_key, idempotency_key)));
    RETURN idempotency_key;
END
$$;
REVOKE EXECUTE ON FUNCTION queuebox.enqueue FROM PUBLIC;
-- +goose StatementEnd

-- Decodes the base32 message id and claim token. The id starts with the queue id (56 bits) and the
-- position (64 bits). The results are NULL if either is malformed or belongs to another queue (I2).
-- +goose StatementBegin
CREATE FUNCTION queuebox.decode_claim(queue text, message_id text, claim_token text,
    OUT claim_queue bigint, OUT claim_position bigint, OUT claim_uuid uuid)
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    bits text;
BEGIN
    IF message_id COLLATE "C" ~ '^m[0-9a-hjkmnp-tv-z]{44}$' AND claim_token COLLATE "C" ~ '^t[0-9a-hjkmnp-tv-z]{32}$' THEN
        SELECT string_agg((strpos('0123456789abcdefghjkmnpqrstvwxyz', u.c COLLATE "C") - 1)::bit(5)::text, '' ORDER BY u.n) INTO bits
        FROM unnest(string_to_array(substr(message_id, 2, 24) || substr(claim_token, 2) COLLATE "C", NULL)) WITH ORDINALITY AS u (c, n);
        SELECT q.queue_id, substr(bits, 57, 64)::bit(64)::bigint,
            encode(int8send(substr(bits, 121, 64)::bit(64)::bigint) || int8send(substr(bits, 185, 64)::bit(64)::bigint), 'hex')::uuid
        INTO claim_queue, claim_position, claim_uuid
        FROM queuebox.queue q WHERE q.name = queue COLLATE "C" AND q.queue_id = substr(bits, 1, 56)::bit(56)::bigint;
    END IF;
END
$$;
REVOKE EXECUTE ON FUNCTION queuebox.decode_claim FROM PUBLIC;
-- +goose StatementEnd

-- Returns how a claim was settled, by a settlement mark or through the API. Returns no row if the
-- claim was not settled or its history is past retention. A revocation (action 5) is not a
-- settlement.
-- Indexes: message_pkey, settlement_pkey, completed_pkey, dead_pkey.
-- +goose StatementBegin
CREATE FUNCTION queuebox.outcome(queue text, message_id text, claim_token text)
RETURNS TABLE (outcome text, dead_reason text, settle_time timestamptz, available_time timestamptz)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
DECLARE
    c record := queuebox.decode_claim(queue, message_id, claim_token);
BEGIN
    RETURN QUERY
    SELECT (ARRAY['COMPLETED', 'RETRIED', 'DEAD', 'RELEASED', 'CANCELLED'])[f.outcome],
        coalesce((ARRAY['REJECTED', 'ATTEMPTS_EXHAUSTED', '', 'EXPIRED'])[f.reason], ''), f.settled, f.available
    FROM (
        SELECT m.outcome, m.mark_dead_reason, m.settle_time, m.settle_time + m.mark_delay_us * interval '1 microsecond'
        FROM queuebox.message m
        WHERE m.queue_id = c.claim_queue AND m.position = c.claim_position AND m.state = {{state.settling}} AND m.token = c.claim_uuid
        UNION ALL
        SELECT s.outcome, s.dead_reason, s.settle_time, s.available_time
        FROM queuebox.settlement s
        WHERE s.queue_id = c.claim_queue AND s.position = c.claim_position AND s.token = c.claim_uuid AND s.action <> {{action.revoke}}
        UNION ALL
        SELECT {{outcome.completed}}, {{reason.none}}, k.finish_time, NULL
        FROM queuebox.completed k
        WHERE k.queue_id = c.claim_queue AND k.position = c.claim_position AND k.token = c.claim_uuid
        UNION ALL
        SELECT CASE d.state WHEN {{state.cancelled}} THEN {{outcome.cancelled}}
            ELSE {{outcome.dead}} END, d.dead_reason, d.finish_time, NULL
        FROM queuebox.dead d
        WHERE d.queue_id = c.claim_queue AND d.position = c.claim_position AND d.token = c.claim_uuid
            AND d.action NOT IN ({{action.none}}, {{action.revoke}})
    ) f (outcome, reason, settled, available)
    LIMIT 1;
END
$$;
REVOKE EXECUTE ON FUNCTION queuebox.outcome FROM PUBLIC;
-- +goose StatementEnd

-- Writes a settlement mark and returns the outcome, or returns no row if the claim is lost.
--
-- The fence is id, state, token and lease. The lease is checked on the locked row, with a clock
-- reading from after the lock (S13). The settling state (3) makes every later write that uses the
-- claim fail, and the infinite lease end is a second safeguard. The mark stores every value that
-- "finish" needs. The update is HOT unless the message has a sweep_time.
--
-- Indexes: message_pkey, queue_pkey.
-- +goose StatementBegin
CREATE FUNCTION queuebox.settle(queue text, action text, message_id text, claim_token text,
    delay_ms bigint DEFAULT NULL, reason_code text DEFAULT NULL, error text DEFAULT NULL, result bytea DEFAULT NULL)
RETURNS TABLE (outcome text, dead_reason text, settle_time timestamptz, available_time timestamptz)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
#variable_conflict use_variable
DECLARE
    verb integer := array_position(ARRAY['complete', 'retry', 'dead_letter'], action);
    problem text := CASE
        WHEN verb IS NULL THEN 'action_is_unknown: pass complete, retry or dead_letter'
        WHEN octet_length(result) > 33554432 THEN 'result_too_large: at most 32 MiB are allowed'
        WHEN octet_length(reason_code) > 255 THEN 'reason_code_too_long: at most 255 bytes are allowed'
    END;
    c record := queuebox.decode_claim(queue, message_id, claim_token);
    held record;
    decided integer;
    reason integer := {{reason.none}};
    wait_us bigint;
    raw bytea := convert_to(error, 'UTF8');
    cut integer := 2000;
BEGIN
    IF problem IS NOT NULL THEN
        RAISE invalid_parameter_value USING MESSAGE = 'queuebox: ' || problem;
    END IF;
    SELECT m.lease_end, m.attempt, m.max_attempts, m.expire_time, m.cancel_requested, m.replaced INTO held
    FROM queuebox.message m
    -- Fence: id, state and token. The lease is checked below, once the row is locked.
    WHERE m.queue_id = c.claim_queue AND m.position = c.claim_position AND m.state = {{state.processing}} AND m.token = c.claim_uuid
    FOR UPDATE;
    settle_time := clock_timestamp();
    -- Fence: the row was found, and its lease has not ended by a clock reading from after the lock.
    IF (FOUND AND held.lease_end > settle_time) IS NOT TRUE THEN
        RETURN;
    END IF;
    CASE
        WHEN verb = {{action.complete}} THEN decided := {{outcome.completed}};
        WHEN held.replaced THEN decided := {{outcome.cancelled}}; -- a dead letter could be redriven after its successor (DB4)
        WHEN verb = {{action.dead_letter}} THEN decided := {{outcome.dead}}; reason := {{reason.rejected}};
        WHEN held.cancel_requested THEN decided := {{outcome.cancelled}};
        WHEN held.expire_time <= settle_time THEN decided := {{outcome.dead}}; reason := {{reason.expired}};
        WHEN held.max_attempts > 0 AND held.attempt >= held.max_attempts THEN decided := {{outcome.dead}};
            reason := {{reason.attempts_exhausted}};
        WHEN delay_ms IS NOT NULL THEN decided := {{outcome.retried}}; wait_us := least(greatest(delay_ms, 0), 315360000000) * 1000;
        ELSE
            -- The queue's retry policy, as in retry_delay.
            SELECT {{outcome.retried}}, CASE WHEN q.retry_min_us <= 0 OR q.retry_multiplier <= 0 THEN 0
                ELSE round((1 - q.retry_jitter * random()) * least(q.retry_max_us,
                    q.retry_min_us * exp(least(600, greatest(-600, (held.attempt - 1) * ln(q.retry_multiplier)))))) END
            INTO STRICT decided, wait_us FROM queuebox.queue q WHERE q.queue_id = c.claim_queue;
    END CASE;
    -- Truncate the error text to 2000 bytes on a character boundary (S9).
    IF octet_length(raw) > cut THEN
        WHILE get_byte(raw, cut) & 192 = 128 LOOP
            cut := cut - 1;
        END LOOP;
        error := convert_from(substr(raw, 1, cut), 'UTF8');
    END IF;
    UPDATE queuebox.message m
    SET state = {{state.settling}}, lease_end = 'infinity', outcome = decided, mark_action = verb, mark_dead_reason = reason,
        settle_time = settle_time, mark_delay_us = wait_us, mark_error = nullif(error, ''),
        mark_reason_code = nullif(reason_code, ''), mark_result = result
    WHERE m.queue_id = c.claim_queue AND m.position = c.claim_position;
    INSERT INTO queuebox.marked (queue_id, position) VALUES (c.claim_queue, c.claim_position);
    outcome := (ARRAY['COMPLETED', 'RETRIED', 'DEAD', 'RELEASED', 'CANCELLED'])[decided];
    dead_reason := coalesce((ARRAY['REJECTED', 'ATTEMPTS_EXHAUSTED', '', 'EXPIRED'])[reason], '');
    available_time := settle_time + wait_us * interval '1 microsecond';
    RETURN NEXT;
END
$$;
REVOKE EXECUTE ON FUNCTION queuebox.settle FROM PUBLIC;
-- +goose StatementEnd

-- Raises the error for a settlement that matched no claim, which aborts the caller's transaction.
-- +goose StatementBegin
CREATE FUNCTION queuebox.raise_claim_lost(queue text, message_id text, claim_token text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    problem text := CASE
        WHEN coalesce(queue, '') = '' THEN 'queue_is_empty: pass the name of the queue'
        WHEN (message_id COLLATE "C" ~ '^m[0-9a-hjkmnp-tv-z]{44}$') IS NOT TRUE THEN 'message_id_malformed: pass the id as the server returned it'
        WHEN (claim_token COLLATE "C" ~ '^t[0-9a-hjkmnp-tv-z]{32}$') IS NOT TRUE THEN 'claim_token_malformed: pass the token as the server returned it'
    END;
BEGIN
    IF problem IS NOT NULL THEN
        RAISE invalid_parameter_value USING MESSAGE = 'queuebox: ' || problem;
    END IF;
    RAISE SQLSTATE 'QB001' USING MESSAGE = 'queuebox: claim_lost: the claim has ended or belongs to another queue; roll back';
END
$$;
REVOKE EXECUTE ON FUNCTION queuebox.raise_claim_lost FROM PUBLIC;
-- +goose StatementEnd

-- complete, retry and dead_letter settle a claim, or raise claim_lost.
-- +goose StatementBegin
CREATE FUNCTION queuebox.complete(queue text, message_id text, claim_token text, result bytea DEFAULT NULL)
RETURNS TABLE (outcome text, dead_reason text, settle_time timestamptz, available_time timestamptz)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY SELECT * FROM queuebox.settle(queue, 'complete', message_id, claim_token, result => result);
    IF NOT FOUND THEN
        PERFORM queuebox.raise_claim_lost(queue, message_id, claim_token);
    END IF;
END
$$;
REVOKE EXECUTE ON FUNCTION queuebox.complete FROM PUBLIC;
-- +goose StatementEnd

-- +goose StatementBegin
CREATE FUNCTION queuebox.retry(queue text, message_id text, claim_token text, delay_ms bigint DEFAULT NULL, error text DEFAULT NULL)
RETURNS TABLE (outcome text, dead_reason text, settle_time timestamptz, available_time timestamptz)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF delay_ms NOT BETWEEN 0 AND 315360000000 THEN
        RAISE invalid_parameter_value USING MESSAGE = 'queuebox: delay_out_of_range: delay_ms must be between 0 and 10 years';
    END IF;
    RETURN QUERY SELECT * FROM queuebox.settle(queue, 'retry', message_id, claim_token, delay_ms => delay_ms, error => error);
    IF NOT FOUND THEN
        PERFORM queuebox.raise_claim_lost(queue, message_id, claim_token);
    END IF;
END
$$;
REVOKE EXECUTE ON FUNCTION queuebox.retry FROM PUBLIC;
-- +goose StatementEnd

-- +goose StatementBegin
CREATE FUNCTION queuebox.dead_letter(queue text, message_id text, claim_token text, reason_code text DEFAULT NULL, error text DEFAULT NULL)
RETURNS TABLE (outcome text, dead_reason text, settle_time timestamptz, available_time timestamptz)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY SELECT * FROM queuebox.settle(queue, 'dead_letter', message_id, claim_token, reason_code => reason_code, error => error);
    IF NOT FOUND THEN
        PERFORM queuebox.raise_claim_lost(queue, message_id, claim_token);
    END IF;
END
$$;
REVOKE EXECUTE ON FUNCTION queuebox.dead_letter FROM PUBLIC;
-- +goose StatementEnd
