-- The QueueBox schema for MySQL and MariaDB. Durations are in microseconds, and times are UTC.
--
-- Migrate replaces two placeholders in this file. "bytes" becomes a collation that compares bytes
-- and does not ignore trailing spaces. "utc" becomes a clock expression that ignores the session
-- time zone. ROW_FORMAT is explicit because older formats cannot index 255 characters. DDL is not
-- transactional, so every statement is safe to rerun after an interrupted migration.
--
-- Most JSON functions return utf8mb4_bin, which MySQL 9 refuses to mix with another binary
-- collation. Values that share an expression with their results therefore name that collation.

-- +goose Up
CREATE TABLE IF NOT EXISTS queue (
    queue_id                BIGINT NOT NULL PRIMARY KEY,
    name                    VARCHAR(255) COLLATE {{bytes}} NOT NULL,
    version                 BIGINT NOT NULL DEFAULT 1,
    create_time             DATETIME(6) NOT NULL,
    paused                  BOOLEAN NOT NULL,
    default_lease_us        BIGINT NOT NULL,
    min_lease_us            BIGINT NOT NULL,
    max_lease_us            BIGINT NOT NULL,
    -- The maximum duration of an attempt (R8), or NULL if there is no limit.
    max_attempt_us          BIGINT,
    max_attempts            INT NOT NULL,
    retry_min_us            BIGINT NOT NULL,
    retry_max_us            BIGINT NOT NULL,
    retry_multiplier        DOUBLE NOT NULL,
    retry_jitter            DOUBLE NOT NULL,
    max_in_flight           INT NOT NULL,
    max_claims_per_second   DOUBLE NOT NULL,
    ordering_mode           SMALLINT NOT NULL,
    completed_retention_us  BIGINT NOT NULL,
    dead_retention_us       BIGINT NOT NULL,
    max_messages            BIGINT NOT NULL,
    -- storage.QueueSettings.Owners, or NULL if it is empty.
    owners                  TEXT,
    group_max_in_flight     INT NOT NULL DEFAULT 0,
    group_max_claims_per_second DOUBLE NOT NULL DEFAULT 0,
    -- storage.GroupOverrides, or NULL if there are none.
    group_overrides         MEDIUMTEXT,
    -- Derived from the three settings above: whether messages without a key form a group (G4).
    default_group           BOOLEAN NOT NULL DEFAULT FALSE,
    -- The key sweep has yet to apply changed settings to the keys after this name (G5), or NULL.
    key_cursor              VARCHAR(256) COLLATE {{bytes}},
    UNIQUE KEY queue_name (name),
    KEY queue_changed (key_cursor)
) ENGINE=InnoDB ROW_FORMAT=DYNAMIC DEFAULT CHARSET=utf8mb4 COLLATE={{bytes}};

-- One row per queue. A transaction that adds a message holds a shared lock on the row, so
-- DeleteQueue waits for it (I3). Locking the queue row instead would block changes of settings.
CREATE TABLE IF NOT EXISTS queue_guard (
    name      VARCHAR(255) COLLATE {{bytes}} NOT NULL PRIMARY KEY,
    queue_id  BIGINT NOT NULL,
    UNIQUE KEY queue_guard_id (queue_id)
) ENGINE=InnoDB ROW_FORMAT=DYNAMIC DEFAULT CHARSET=utf8mb4 COLLATE={{bytes}};

-- Deleted queues whose rows maintenance has yet to remove from the other tables.
CREATE TABLE IF NOT EXISTS deleted_queue (
    queue_id     BIGINT NOT NULL PRIMARY KEY,
    delete_time  DATETIME(6) NOT NULL
) ENGINE=InnoDB ROW_FORMAT=DYNAMIC DEFAULT CHARSET=utf8mb4 COLLATE={{bytes}};

-- One row per ordering key in use. A transaction locks an ordering key by locking its row.
-- blocked_by is the position of a dead message that prevents delivery of the key's later messages
-- (O7). It has no effect once that message has been redriven or deleted.
-- A name that starts with U+001D is a group, and the columns from admitted to wake_time hold its
-- core.GroupState. wake_time is when the key sweep must examine the key. replacing is a flow that
-- names a message that has yet to replace some older messages of the key (DB1).
CREATE TABLE IF NOT EXISTS ordering_key (
    key_id           BIGINT NOT NULL AUTO_INCREMENT PRIMARY KEY,
    queue_id         BIGINT NOT NULL,
    blocked_by       BIGINT,
    replacing        TEXT,
    admitted         BIGINT NOT NULL DEFAULT 0,
    tokens           DOUBLE NOT NULL DEFAULT 0,
    unclaimed        BIGINT NOT NULL DEFAULT 0,
    token_time       DATETIME(6),
    wake_time        DATETIME(6),
    name             VARCHAR(256) COLLATE {{bytes}} NOT NULL,
    UNIQUE KEY ordering_key_name (queue_id, name),
    KEY ordering_key_wake (wake_time),
    KEY ordering_key_turn (queue_id, wake_time)
) ENGINE=InnoDB ROW_FORMAT=DYNAMIC DEFAULT CHARSET=utf8mb4 COLLATE={{bytes}};

-- One row per batch, under the id of its home queue. The columns hold a core.Batch, and queues is a
-- JSON object that maps queue ids to positions.
CREATE TABLE IF NOT EXISTS batch (
    queue_id          BIGINT NOT NULL,
    batch_key         VARCHAR(255) COLLATE {{bytes}} NOT NULL,
    create_time       DATETIME(6) NOT NULL,
    unfinished_count  BIGINT NOT NULL DEFAULT 0,
    completed_count   BIGINT NOT NULL DEFAULT 0,
    dead_count        BIGINT NOT NULL DEFAULT 0,
    cancelled_count   BIGINT NOT NULL DEFAULT 0,
    callback_count    BIGINT NOT NULL DEFAULT 0,
    strict_count      BIGINT NOT NULL DEFAULT 0,
    hold_count        BIGINT NOT NULL DEFAULT 0,
    released          BOOLEAN NOT NULL DEFAULT FALSE,
    cancelled         BOOLEAN NOT NULL DEFAULT FALSE,
    accepted          BOOLEAN NOT NULL DEFAULT FALSE,
    wake_time         DATETIME(6),
    queues            MEDIUMTEXT,
    PRIMARY KEY (queue_id, batch_key),
    KEY batch_wake (wake_time)
) ENGINE=InnoDB ROW_FORMAT=DYNAMIC DEFAULT CHARSET=utf8mb4 COLLATE={{bytes}};

-- Live (unfinished) messages. A message's position is 2 * id, plus 1 if the message has an ordering
-- key, a group or a flow. No index includes the lease columns that claims and renewals change.
-- neg_priority is the negated priority, because MariaDB before 10.8 has no descending indexes.
-- state: 0 pending, 1 processing, 3 settling (has a settlement mark).
-- stage: 0 ready, 1 delayed, 2 parked.
-- waits_for: why a message is parked. 0 it is not, 1 a slot in its group, 2 its ready time and then
-- a slot, 3 its ordering key, 4 the batch in after_batch.
CREATE TABLE IF NOT EXISTS message (
    id                BIGINT NOT NULL AUTO_INCREMENT PRIMARY KEY,
    queue_id          BIGINT NOT NULL,
    stage             TINYINT NOT NULL,
    state             TINYINT NOT NULL DEFAULT {{state.pending}},
    neg_priority      BIGINT NOT NULL,
    ready_time        DATETIME(6) NOT NULL,
    create_time       DATETIME(6) NOT NULL,
    lease_end         DATETIME(6),
    claim_time        DATETIME(6),
    expire_time       DATETIME(6),
    key_id            BIGINT,
    -- NULL unless the message is a member of a group. The empty name is the default group.
    group_key         VARCHAR(255),
    after_batch       VARCHAR(255),
    waits_for         TINYINT NOT NULL DEFAULT 0,
    -- The columns of message_group. They are NULL unless the message is a member or a waiting callback.
    wait_name         VARCHAR(255) GENERATED ALWAYS AS (COALESCE(after_batch, group_key)) STORED,
    wait_rank         BIGINT GENERATED ALWAYS AS (CASE
        WHEN group_key IS NULL THEN NULL WHEN waits_for = {{waits.slot}} THEN neg_priority
        WHEN waits_for = {{waits.nothing}} THEN state <> {{state.pending}} ELSE 0 END) STORED,
    wait_time         DATETIME(6) GENERATED ALWAYS AS (CASE WHEN waits_for IN ({{waits.slot}}, {{waits.time}}) THEN ready_time END) STORED,
    -- key_id if this message is the head of its ordering key, otherwise NULL. If it were VIRTUAL,
    -- MariaDB would rebuild the table to add a column.
    head_of           BIGINT GENERATED ALWAYS AS (CASE
        WHEN stage < {{stage.parked}} OR waits_for < {{waits.key}} THEN key_id END) STORED,
    token             BINARY(16),
    lease_us          BIGINT,
    attempt           INT NOT NULL DEFAULT 0,
    max_attempts      INT NOT NULL,
    -- NULL if max_attempts is the message's own limit. Otherwise the queue's limit applies to the
    -- attempts after this one, and each claim updates max_attempts (S17).
    limit_base        INT,
    payload_bytes     INT NOT NULL,
    wire_bytes        BIGINT NOT NULL,
    cancel_requested  BOOLEAN NOT NULL DEFAULT FALSE,
    -- Set with cancel_requested if a newer version arrives during a claim. The worker is not told.
    replaced          BOOLEAN NOT NULL DEFAULT FALSE,
    -- When the message becomes undeliverable unless a worker acts (C18, E7, S14). The year
    -- 9999 stands for never, because NULL would sort first.
    -- A claim or renewal changes it only for a member of a group, or if the lease is the last or
    -- outlasts expire_time.
    sweep_time        DATETIME(6) GENERATED ALWAYS AS (CASE
        WHEN state = {{state.pending}} AND cancel_requested = 1 THEN create_time
        WHEN state = {{state.processing}} AND (cancel_requested = 1 OR expire_time < lease_end
            OR (max_attempts > 0 AND attempt >= max_attempts)
            OR group_key IS NOT NULL) THEN lease_end
        WHEN state < {{state.completed}} AND expire_time IS NOT NULL THEN expire_time ELSE TIMESTAMP'9999-12-31 00:00:00' END) STORED,
    -- The settlement mark: the outcome recorded by a client transaction (E12).
    outcome           SMALLINT,
    mark_action       SMALLINT,
    mark_dead_reason  SMALLINT,
    settle_time       DATETIME(6),
    mark_delay_us     BIGINT,
    mark_error        TEXT,
    mark_reason_code  VARCHAR(255),
    mark_result       LONGBLOB,
    worker_id         VARCHAR(255) NOT NULL DEFAULT '',
    last_error        TEXT,
    reason_code       VARCHAR(255) NOT NULL DEFAULT '',
    content_type      VARCHAR(255) NOT NULL DEFAULT '',
    idempotency_key   VARCHAR(255) NOT NULL,
    attributes        MEDIUMTEXT,
    -- storage.Metadata as JSON, or NULL if it is empty. SQL statements never parse it.
    metadata          MEDIUMTEXT,
    -- storage.Flow as JSON, or NULL if it is zero.
    flow              TEXT,
    -- The last 10 failed attempts as a JSON array, or NULL if none has failed.
    attempt_history   MEDIUMTEXT COLLATE utf8mb4_bin,
    progress          VARCHAR(256),
    -- checkpoint_sequence orders the saves of the claim whose token is checkpoint_claim (CP2).
    checkpoint_claim  BINARY(16),
    checkpoint_sequence BIGINT,
    checkpoint_data   BLOB,
    payload           LONGBLOB NOT NULL,
    -- Ready messages in claim order.
    KEY message_ready (queue_id, stage, neg_priority, ready_time, id),
    -- Delayed messages by ready time.
    KEY message_delayed (queue_id, stage, ready_time, id),
    KEY message_sweep (queue_id, sweep_time, id),
    -- Enforces at most one head per ordering key (O1).
    UNIQUE KEY message_head (head_of),
    -- The messages of each ordering key, in order.
    KEY message_key (key_id, stage, id),
    -- The members of each group and the waiting callbacks of each batch. See groups.sql in sqlengine.
    KEY message_group (queue_id, waits_for, wait_name, wait_rank, wait_time, id)
) ENGINE=InnoDB ROW_FORMAT=DYNAMIC DEFAULT CHARSET=utf8mb4 COLLATE={{bytes}};

-- Completed messages. Each row keeps the claim token, so a repeated Complete can be recognized
-- without a row in the settlement table.
CREATE TABLE IF NOT EXISTS completed (
    id               BIGINT NOT NULL PRIMARY KEY,
    queue_id         BIGINT NOT NULL,
    finish_time      DATETIME(6) NOT NULL,
    create_time      DATETIME(6) NOT NULL,
    ready_time       DATETIME(6) NOT NULL,
    claim_time       DATETIME(6),
    expire_time      DATETIME(6),
    token            BINARY(16) NOT NULL,
    priority         INT NOT NULL,
    attempt          INT NOT NULL,
    max_attempts     INT NOT NULL,
    limit_base       INT,
    payload_bytes    INT NOT NULL,
    worker_id        VARCHAR(255) NOT NULL,
    last_error       TEXT,
    reason_code      VARCHAR(255) NOT NULL,
    content_type     VARCHAR(255) NOT NULL,
    -- Empty if the message has no ordering key.
    ordering_key     VARCHAR(256) NOT NULL,
    group_key        VARCHAR(255),
    idempotency_key  VARCHAR(255) NOT NULL,
    attributes       MEDIUMTEXT,
    metadata         MEDIUMTEXT,
    flow             TEXT,
    attempt_history  MEDIUMTEXT COLLATE utf8mb4_bin,
    progress         VARCHAR(256),
    result           LONGBLOB,
    -- The follow-ups enqueued by the completion (S10), as written by core.EncodeRefs.
    follow_ups       MEDIUMTEXT,
    payload          LONGBLOB NOT NULL,
    KEY completed_finish (queue_id, finish_time, id)
) ENGINE=InnoDB ROW_FORMAT=DYNAMIC DEFAULT CHARSET=utf8mb4 COLLATE={{bytes}};

-- Dead (state 4) and cancelled (state 5) messages. The action column is 0 if the message finished
-- without a settlement.
CREATE TABLE IF NOT EXISTS dead (
    id               BIGINT NOT NULL PRIMARY KEY,
    queue_id         BIGINT NOT NULL,
    state            TINYINT NOT NULL,
    finish_time      DATETIME(6) NOT NULL,
    create_time      DATETIME(6) NOT NULL,
    ready_time       DATETIME(6) NOT NULL,
    claim_time       DATETIME(6),
    expire_time      DATETIME(6),
    token            BINARY(16),
    action           SMALLINT NOT NULL,
    dead_reason      SMALLINT NOT NULL,
    priority         INT NOT NULL,
    attempt          INT NOT NULL,
    max_attempts     INT NOT NULL,
    limit_base       INT,
    payload_bytes    INT NOT NULL,
    wire_bytes       BIGINT NOT NULL,
    worker_id        VARCHAR(255) NOT NULL,
    last_error       TEXT,
    reason_code      VARCHAR(255) NOT NULL,
    content_type     VARCHAR(255) NOT NULL,
    ordering_key     VARCHAR(256) NOT NULL,
    group_key        VARCHAR(255),
    idempotency_key  VARCHAR(255) NOT NULL,
    attributes       MEDIUMTEXT,
    metadata         MEDIUMTEXT,
    flow             TEXT,
    attempt_history  MEDIUMTEXT COLLATE utf8mb4_bin,
    progress         VARCHAR(256),
    checkpoint_data  BLOB,
    payload          LONGBLOB NOT NULL,
    -- Lets the retention job delete the oldest rows first.
    KEY dead_finish (queue_id, state, finish_time, id),
    KEY dead_queue (queue_id, id),
    -- Finds the dead letters that a newer version of their ordering key replaces (DB1).
    KEY dead_key (queue_id, ordering_key, state, id)
) ENGINE=InnoDB ROW_FORMAT=DYNAMIC DEFAULT CHARSET=utf8mb4 COLLATE={{bytes}};

-- History of all settlements except completions (S5).
CREATE TABLE IF NOT EXISTS settlement (
    id              BIGINT NOT NULL,
    token           BINARY(16) NOT NULL,
    queue_id        BIGINT NOT NULL,
    settle_time     DATETIME(6) NOT NULL,
    available_time  DATETIME(6),
    action          SMALLINT NOT NULL,
    outcome         SMALLINT NOT NULL,
    dead_reason     SMALLINT NOT NULL,
    PRIMARY KEY (id, token),
    KEY settlement_time (queue_id, settle_time)
) ENGINE=InnoDB ROW_FORMAT=DYNAMIC DEFAULT CHARSET=utf8mb4 COLLATE={{bytes}};

-- Maps each idempotency key to the position of the message that was enqueued with it.
CREATE TABLE IF NOT EXISTS idempotency_key (
    queue_id      BIGINT NOT NULL,
    name          VARCHAR(255) COLLATE {{bytes}} NOT NULL,
    position      BIGINT NOT NULL,
    create_time   DATETIME(6) NOT NULL,
    content_hash  BINARY(32) NOT NULL,
    PRIMARY KEY (queue_id, name)
) ENGINE=InnoDB ROW_FORMAT=DYNAMIC DEFAULT CHARSET=utf8mb4 COLLATE={{bytes}};

-- One row per Claim call that had a claim id and received messages, so that a retry of the call can
-- return the same messages (C14). The held column contains the position (8 bytes, big-endian) and
-- token (16 bytes) of each message.
CREATE TABLE IF NOT EXISTS claim_call (
    queue_id    BIGINT NOT NULL,
    claim_id    BINARY(16) NOT NULL,
    claim_time  DATETIME(6) NOT NULL,
    replayed    BOOLEAN NOT NULL DEFAULT FALSE,
    worker_id   VARCHAR(255) NOT NULL,
    held        LONGBLOB NOT NULL,
    PRIMARY KEY (queue_id, claim_id),
    KEY claim_call_time (claim_time)
) ENGINE=InnoDB ROW_FORMAT=DYNAMIC DEFAULT CHARSET=utf8mb4 COLLATE={{bytes}};

-- One row per queue that has ever set max_in_flight or max_claims_per_second (L1, L2). Claims lock
-- the row so that they check the limits one at a time.
--   - rate, full_ns: the token bucket's refill rate, and when it will be full (Unix nanoseconds).
--   - in_flight: true if claims have recorded their leases in claim_slot since set_time.
--   - fill_time: when a claim next searches for older leases that are missing from claim_slot.
CREATE TABLE IF NOT EXISTS claim_limit (
    queue_id   BIGINT NOT NULL PRIMARY KEY,
    in_flight  BOOLEAN NOT NULL,
    rate       DOUBLE NOT NULL DEFAULT 0,
    full_ns    BIGINT NOT NULL DEFAULT 0,
    set_time   DATETIME(6) NOT NULL,
    fill_time  DATETIME(6)
) ENGINE=InnoDB ROW_FORMAT=DYNAMIC DEFAULT CHARSET=utf8mb4 COLLATE={{bytes}};

-- Tracks the leases that count toward a queue's max_in_flight (L1). Each row (a slot) refers to a
-- claimed message, whose own row shows whether it is still leased. Claims reuse the slots of ended
-- leases, so a queue has no more slots than its peak number of leases.
CREATE TABLE IF NOT EXISTS claim_slot (
    queue_id  BIGINT NOT NULL,
    slot      INT NOT NULL,
    id        BIGINT NOT NULL,
    PRIMARY KEY (queue_id, slot)
) ENGINE=InnoDB ROW_FORMAT=DYNAMIC DEFAULT CHARSET=utf8mb4 COLLATE={{bytes}};

-- A transaction locks one of these rows so that only one replica at a time runs a job. Row 2 is for
-- retention, and row 3 is for queue creation.
CREATE TABLE IF NOT EXISTS job_lock (
    id          INT NOT NULL PRIMARY KEY
) ENGINE=InnoDB ROW_FORMAT=DYNAMIC DEFAULT CHARSET=utf8mb4 COLLATE={{bytes}};
INSERT INTO job_lock (id)
VALUES (2), (3)
ON DUPLICATE KEY UPDATE id = job_lock.id;

-- Messages enqueued by client transactions that a replica has not yet moved to the message table
-- (E12).
CREATE TABLE IF NOT EXISTS incoming (
    id               BIGINT NOT NULL AUTO_INCREMENT PRIMARY KEY,
    queue            VARCHAR(255) NOT NULL,
    priority         INT NOT NULL,
    max_attempts     INT NOT NULL,
    payload_bytes    INT NOT NULL,
    delay_us         BIGINT,
    available_time   DATETIME(6),
    expire_time      DATETIME(6),
    create_time      DATETIME(6) NOT NULL,
    content_type     VARCHAR(255) NOT NULL,
    ordering_key     VARCHAR(256) NOT NULL,
    group_key        VARCHAR(255),
    -- The names of the batch's home queue and of the batch. Both are NULL without a batch.
    batch_queue      VARCHAR(255),
    batch_key        VARCHAR(255),
    idempotency_key  VARCHAR(255) NOT NULL,
    attributes       MEDIUMTEXT,
    metadata         MEDIUMTEXT,
    flow             TEXT,
    payload          LONGBLOB NOT NULL,
    -- 1 if a replica has refused the row (E15), with the reason in refusal.
    refused          TINYINT NOT NULL DEFAULT 0,
    refusal          TEXT,
    KEY incoming_key (refused, queue, ordering_key, id),
    KEY incoming_queue (refused, queue, id),
    -- The waiting and refused members of each batch, which hold its callbacks.
    KEY incoming_batch (batch_queue, batch_key)
) ENGINE=InnoDB ROW_FORMAT=DYNAMIC DEFAULT CHARSET=utf8mb4 COLLATE={{bytes}};

-- One row per message that a client transaction has settled (E12). A replica deletes the row once
-- it has applied the outcome, for example by moving the message to the completed table.
CREATE TABLE IF NOT EXISTS marked (
    seq       BIGINT NOT NULL AUTO_INCREMENT PRIMARY KEY,
    queue_id  BIGINT NOT NULL,
    id        BIGINT NOT NULL,
    -- The message's ordering key. It is copied here because a replica must lock the ordering key
    -- before it reads the message.
    key_id    BIGINT,
    KEY marked_queue (queue_id, seq)
) ENGINE=InnoDB ROW_FORMAT=DYNAMIC DEFAULT CHARSET=utf8mb4 COLLATE={{bytes}};

-- Small values that replicas share, such as stored schedules and lists of workers. Every write sets
-- a new random version.
CREATE TABLE IF NOT EXISTS shared_record (
    kind        VARCHAR(255) COLLATE {{bytes}} NOT NULL,
    name        VARCHAR(255) COLLATE {{bytes}} NOT NULL,
    version     BIGINT NOT NULL,
    write_time  DATETIME(6) NOT NULL,
    body        MEDIUMBLOB NOT NULL,
    PRIMARY KEY (kind, name),
    KEY shared_record_written (kind, write_time)
) ENGINE=InnoDB ROW_FORMAT=DYNAMIC DEFAULT CHARSET=utf8mb4 COLLATE={{bytes}};

-- The SQL interface (E12); see docs/reference/sql.md. The procedures run with the definer's
-- privileges, so a client needs only EXECUTE and cannot read other workers' tokens. They work at
-- any isolation level and in any session time zone. A trigger cannot call a procedure that contains
-- a statement with a result set, so only queuebox_settle, queuebox_outcome and queuebox_take do.
--
-- Every statement on messages names its index. For a queue with one row, MariaDB would otherwise
-- choose an index that starts with queue_id, and lock the gaps in which other queues insert.

-- Raises the error for an invalid argument, unless the problem is NULL.
DROP PROCEDURE IF EXISTS queuebox_reject;
-- +goose StatementBegin
CREATE PROCEDURE queuebox_reject(
    IN p_problem VARCHAR(118) CHARACTER SET utf8mb4)
    NO SQL SQL SECURITY DEFINER
BEGIN
    DECLARE v_text VARCHAR(128) CHARACTER SET utf8mb4 DEFAULT CONCAT('queuebox: ', p_problem);
    IF p_problem IS NOT NULL THEN
        SIGNAL SQLSTATE '22023' SET MYSQL_ERRNO = 31002, MESSAGE_TEXT = v_text;
    END IF;
END
-- +goose StatementEnd

-- Checks a text argument that has the limits of a name.
DROP PROCEDURE IF EXISTS queuebox_check_name;
-- +goose StatementBegin
CREATE PROCEDURE queuebox_check_name(
    IN p_argument VARCHAR(32) CHARACTER SET utf8mb4,
    IN p_value LONGTEXT CHARACTER SET utf8mb4 COLLATE {{bytes}})
    NO SQL SQL SECURITY DEFINER
BEGIN
    IF OCTET_LENGTH(p_value) > 255 THEN
        CALL queuebox_reject(CONCAT(p_argument, '_too_long: at most 255 bytes are allowed'));
    ELSEIF LOCATE(CHAR(0), CAST(p_value AS BINARY)) > 0 THEN
        CALL queuebox_reject(CONCAT(p_argument, '_contains_nul: NUL characters are not allowed'));
    END IF;
END
-- +goose StatementEnd

-- Checks the attributes or the metadata of a message.
DROP PROCEDURE IF EXISTS queuebox_check_map;
-- +goose StatementBegin
CREATE PROCEDURE queuebox_check_map(
    IN p_argument VARCHAR(32) CHARACTER SET utf8mb4,
    IN p_json LONGTEXT CHARACTER SET utf8mb4 COLLATE {{bytes}},
    IN p_max_bytes INT)
    NO SQL SQL SECURITY DEFINER
BEGIN
    DECLARE v_keys, v_values, v_value LONGTEXT CHARACTER SET utf8mb4 COLLATE {{bytes}};
    DECLARE v_n, v_bytes BIGINT DEFAULT 0;
    CALL queuebox_reject(CONCAT(p_argument, CASE
        -- The text is stored as it is, so limit its whitespace. An escaped byte takes up to six.
        WHEN OCTET_LENGTH(p_json) > 8 * p_max_bytes THEN CONCAT('_too_large: at most ', p_max_bytes, ' bytes are allowed')
        -- MariaDB accepts invalid escape sequences. Remove escaped backslashes, then check the
        -- remaining escapes.
        WHEN NOT JSON_VALID(p_json) OR REPLACE(p_json, '\\\\', '') REGEXP '\\\\[^"/bfnrtu]' THEN '_not_json: pass a JSON object of strings'
        WHEN JSON_TYPE(p_json) <> 'OBJECT' THEN '_not_string_map: pass a JSON object of strings'
        WHEN JSON_LENGTH(p_json) > 64 THEN '_too_many: at most 64 entries are allowed'
        WHEN LOCATE('\\u0000', REPLACE(p_json, '\\\\', '')) > 0 THEN '_contain_nul: NUL characters are not allowed'
    END));
    SET v_keys = JSON_KEYS(p_json), v_values = JSON_EXTRACT(p_json, '$.*');
    WHILE v_n < JSON_LENGTH(p_json) DO
        SET v_value = JSON_EXTRACT(v_values, CONCAT('$[', v_n, ']'));
        IF JSON_TYPE(v_value) <> 'STRING' THEN
            CALL queuebox_reject(CONCAT(p_argument, '_not_string_map: pass a JSON object of strings'));
        END IF;
        -- JSON_KEYS lists a repeated name once, so there may be fewer keys than values.
        SET v_bytes = v_bytes + OCTET_LENGTH(JSON_UNQUOTE(v_value))
            + COALESCE(OCTET_LENGTH(JSON_UNQUOTE(JSON_EXTRACT(v_keys, CONCAT('$[', v_n, ']')))), 0), v_n = v_n + 1;
    END WHILE;
    IF v_bytes > p_max_bytes THEN
        CALL queuebox_reject(CONCAT(p_argument, '_too_large: at most ', p_max_bytes, ' bytes are allowed'));
    END IF;
END
-- +goose StatementEnd

-- Decodes a base32 message id and claim token. The outputs are NULL if either is malformed.
DROP PROCEDURE IF EXISTS queuebox_decode_claim;
-- +goose StatementBegin
CREATE PROCEDURE queuebox_decode_claim(
    IN p_message_id LONGTEXT CHARACTER SET utf8mb4 COLLATE {{bytes}},
    IN p_claim_token LONGTEXT CHARACTER SET utf8mb4 COLLATE {{bytes}},
    OUT o_queue_id BIGINT, OUT o_position BIGINT UNSIGNED, OUT o_token BINARY(16))
    NO SQL SQL SECURITY DEFINER
BEGIN
    DECLARE v_text VARCHAR(64) CHARACTER SET utf8mb4 COLLATE {{bytes}};
    DECLARE v_hex VARCHAR(80) CHARACTER SET ascii;
    SET o_queue_id = NULL, o_position = NULL, o_token = NULL;
    IF CHAR_LENGTH(p_message_id) = 45 AND CHAR_LENGTH(p_claim_token) = 33
        AND p_message_id REGEXP '^m[0-9a-hjkmnp-tv-z]{44}$' AND p_claim_token REGEXP '^t[0-9a-hjkmnp-tv-z]{32}$' THEN
        -- Map the id alphabet, which omits i, l, o and u, to the digits 0-9 and a-v that CONV uses.
        SET v_text = CONCAT(SUBSTRING(p_message_id, 2, 24), SUBSTRING(p_claim_token, 2));
        SET v_text = REPLACE(REPLACE(REPLACE(v_text, 'j', 'i'), 'k', 'j'), 'm', 'k');
        SET v_text = REPLACE(REPLACE(REPLACE(v_text, 'n', 'l'), 'p', 'm'), 'q', 'n');
        SET v_text = REPLACE(REPLACE(REPLACE(v_text, 'r', 'o'), 's', 'p'), 't', 'q');
        SET v_text = REPLACE(REPLACE(REPLACE(v_text, 'v', 'r'), 'w', 's'), 'x', 't');
        SET v_text = REPLACE(REPLACE(v_text, 'y', 'u'), 'z', 'v');
        -- Eight characters encode five bytes. The id starts with the queue id (7 bytes) and
        -- position (8 bytes).
        SET v_hex = CONCAT(
            LPAD(CONV(SUBSTRING(v_text, 1, 8), 32, 16), 10, '0'), LPAD(CONV(SUBSTRING(v_text, 9, 8), 32, 16), 10, '0'),
            LPAD(CONV(SUBSTRING(v_text, 17, 8), 32, 16), 10, '0'), LPAD(CONV(SUBSTRING(v_text, 25, 8), 32, 16), 10, '0'),
            LPAD(CONV(SUBSTRING(v_text, 33, 8), 32, 16), 10, '0'), LPAD(CONV(SUBSTRING(v_text, 41, 8), 32, 16), 10, '0'),
            LPAD(CONV(SUBSTRING(v_text, 49, 8), 32, 16), 10, '0'));
        SET o_queue_id = CAST(CONV(SUBSTRING(v_hex, 1, 14), 16, 10) AS UNSIGNED),
            o_position = CAST(CONV(SUBSTRING(v_hex, 15, 16), 16, 10) AS UNSIGNED),
            o_token = UNHEX(SUBSTRING(v_hex, 31, 32));
    END IF;
END
-- +goose StatementEnd

-- Records the outcome of a claim in the message's row (a settlement mark). The action is 1
-- (complete), 2 (retry) or 3 (dead-letter). If the claim is lost, the procedure raises an error if
-- p_raise is set, and otherwise leaves the outputs NULL. Without p_raise, a malformed claim counts as
-- lost and the delay is clamped, as version 1 of GetTransactionSql requires.
--
-- The procedure locks the message, reads the clock and then checks the fence: id, state, token and
-- lease (S13). A locking read sees the latest committed row, regardless of the transaction's
-- snapshot. Setting state 3 (settling) makes any later use of the claim fail the fence. As a second
-- safeguard, lease_end is set to the maximum time, so the lease cannot expire. The mark stores
-- every value that a replica needs to finish the settlement.
--
-- The procedure inserts into the marked table before it updates the message, in case the client
-- commits after an error. An extra row in that table is harmless, but a message missing from it
-- would never be finished. The procedure refuses autocommit mode, in which a replica could remove the
-- row between those two statements. In a trigger, both are part of the triggering statement.
--
-- Indexes: primary keys.
DROP PROCEDURE IF EXISTS queuebox_mark;
-- +goose StatementBegin
CREATE PROCEDURE queuebox_mark(
    IN p_queue LONGTEXT CHARACTER SET utf8mb4 COLLATE {{bytes}},
    IN p_action INT,
    IN p_message_id LONGTEXT CHARACTER SET utf8mb4 COLLATE {{bytes}},
    IN p_claim_token LONGTEXT CHARACTER SET utf8mb4 COLLATE {{bytes}},
    IN p_delay_ms BIGINT,
    IN p_reason_code LONGTEXT CHARACTER SET utf8mb4 COLLATE {{bytes}},
    IN p_error LONGTEXT CHARACTER SET utf8mb4 COLLATE {{bytes}},
    IN p_result LONGBLOB,
    IN p_raise BOOLEAN,
    OUT o_outcome INT, OUT o_dead_reason INT, OUT o_settle_time DATETIME(6), OUT o_delay_us BIGINT)
    MODIFIES SQL DATA SQL SECURITY DEFINER
BEGIN
    -- The INSERT below changes the caller's LAST_INSERT_ID(), so save the value and restore it.
    DECLARE v_last_insert_id BIGINT UNSIGNED DEFAULT LAST_INSERT_ID();
    DECLARE v_queue_id BIGINT;
    DECLARE v_decoded_queue BIGINT;
    DECLARE v_position BIGINT UNSIGNED;
    DECLARE v_token BINARY(16);
    DECLARE v_now DATETIME(6);
    DECLARE v_state INT;
    DECLARE v_row_token BINARY(16);
    DECLARE v_lease_end DATETIME(6);
    DECLARE v_expire_time DATETIME(6);
    DECLARE v_attempt INT;
    DECLARE v_max_attempts INT;
    DECLARE v_cancel, v_replaced, v_odd BOOLEAN;
    DECLARE v_key_id BIGINT;
    DECLARE v_outcome INT;
    DECLARE v_dead_reason INT DEFAULT {{reason.none}};
    DECLARE v_delay_us BIGINT;
    DECLARE v_cut INT DEFAULT 2000;
    DECLARE CONTINUE HANDLER FOR NOT FOUND SET v_state = NULL;

    CALL queuebox_check_transaction();
    CALL queuebox_reject(CASE
        WHEN p_raise AND COALESCE(p_queue, '') = '' THEN 'queue_is_empty: pass the name of a queue'
        WHEN p_raise AND p_delay_ms NOT BETWEEN 0 AND 315360000000 THEN 'delay_out_of_range: delay_ms must be between 0 and 10 years'
        WHEN p_action IS NULL THEN 'action_is_unknown: pass complete, retry or dead_letter'
        WHEN OCTET_LENGTH(p_result) > 33554432 THEN 'result_too_large: at most 32 MiB are allowed'
    END);
    CALL queuebox_check_name('reason_code', p_reason_code);
    CALL queuebox_decode_claim(p_message_id, p_claim_token, v_decoded_queue, v_position, v_token);
    IF p_raise AND v_token IS NULL THEN
        CALL queuebox_reject(CONCAT(
            IF(CHAR_LENGTH(p_message_id) = 45 AND p_message_id REGEXP '^m[0-9a-hjkmnp-tv-z]{44}$', 'claim_token', 'message_id'),
            '_malformed: pass the value exactly as the server returned it'));
    END IF;
    SELECT MAX(g.queue_id) INTO v_queue_id FROM queue_guard AS g FORCE INDEX (PRIMARY) WHERE g.name = p_queue LOCK IN SHARE MODE;
    IF v_decoded_queue = v_queue_id THEN
        SELECT m.state, m.token, m.lease_end, m.attempt, m.max_attempts, m.expire_time, m.cancel_requested, m.replaced, m.key_id,
                m.key_id IS NOT NULL OR m.group_key IS NOT NULL OR m.flow IS NOT NULL
            INTO v_state, v_row_token, v_lease_end, v_attempt, v_max_attempts, v_expire_time, v_cancel, v_replaced, v_key_id, v_odd
            FROM message AS m FORCE INDEX (PRIMARY) WHERE m.id = v_position DIV 2 AND m.queue_id = v_queue_id FOR UPDATE;
    END IF;
    -- Fence: now that the row is locked by id, read the clock and check state, token and lease.
    SET v_now = {{utc}};
    IF v_state = {{state.processing}} AND v_row_token = v_token AND v_lease_end > v_now AND v_position MOD 2 = v_odd THEN
        CASE
            WHEN p_action = {{action.complete}} THEN SET v_outcome = {{outcome.completed}};
            -- A dead letter could be redriven after its successor (DB4).
            WHEN v_replaced THEN SET v_outcome = {{outcome.cancelled}};
            WHEN p_action = {{action.dead_letter}} THEN SET v_outcome = {{outcome.dead}}, v_dead_reason = {{reason.rejected}};
            WHEN v_cancel THEN SET v_outcome = {{outcome.cancelled}};
            WHEN v_expire_time <= v_now THEN SET v_outcome = {{outcome.dead}}, v_dead_reason = {{reason.expired}};
            WHEN v_max_attempts > 0 AND v_attempt >= v_max_attempts THEN SET v_outcome = {{outcome.dead}},
                v_dead_reason = {{reason.attempts_exhausted}};
            ELSE SET v_outcome = {{outcome.retried}};
        END CASE;
        IF v_outcome = {{outcome.retried}} AND p_delay_ms IS NOT NULL THEN
            SET v_delay_us = LEAST(GREATEST(p_delay_ms, 0), 315360000000) * 1000;
        ELSEIF v_outcome = {{outcome.retried}} THEN
            -- A retry without an explicit delay uses the queue's retry policy.
            SET v_delay_us = (
                SELECT CASE WHEN q.retry_min_us <= 0 OR q.retry_multiplier <= 0 THEN 0
                    ELSE ROUND((1 - q.retry_jitter * RAND()) * LEAST(q.retry_max_us,
                        q.retry_min_us * EXP(LEAST(600, GREATEST(-600, (v_attempt - 1) * LN(q.retry_multiplier)))))) END
                FROM queue AS q WHERE q.queue_id = v_queue_id);
        END IF;
        -- Truncate the error text to 2000 bytes on a character boundary (S9).
        IF OCTET_LENGTH(p_error) > 2000 THEN
            WHILE ASCII(SUBSTRING(CAST(p_error AS BINARY), v_cut + 1, 1)) & 192 = 128 DO
                SET v_cut = v_cut - 1;
            END WHILE;
            SET p_error = CONVERT(SUBSTRING(CAST(p_error AS BINARY), 1, v_cut) USING utf8mb4);
        END IF;
        INSERT INTO marked (queue_id, id, key_id) VALUES (v_queue_id, v_position DIV 2, v_key_id);
        DO LAST_INSERT_ID(v_last_insert_id);
        UPDATE message AS m FORCE INDEX (PRIMARY)
            SET m.state = {{state.settling}}, m.lease_end = '9999-12-31 23:59:59.999999', m.outcome = v_outcome,
                m.mark_action = p_action,
                m.mark_dead_reason = v_dead_reason, m.settle_time = v_now, m.mark_delay_us = v_delay_us,
                m.mark_error = p_error, m.mark_reason_code = p_reason_code, m.mark_result = p_result
            -- Fence: id, state, token and lease again, in the write itself.
            WHERE m.id = v_position DIV 2 AND m.queue_id = v_queue_id AND m.state = {{state.processing}}
                AND m.token = v_token AND m.lease_end > v_now;
        IF ROW_COUNT() = 1 THEN
            SET o_outcome = v_outcome, o_dead_reason = v_dead_reason, o_settle_time = v_now, o_delay_us = v_delay_us;
        END IF;
    END IF;
    IF p_raise AND o_outcome IS NULL THEN
        SIGNAL SQLSTATE 'QB001' SET MYSQL_ERRNO = 31001, MESSAGE_TEXT = 'queuebox: claim_lost: roll back the transaction';
    END IF;
END
-- +goose StatementEnd

-- Completes a claimed message, or raises an error if the claim is lost.
DROP PROCEDURE IF EXISTS queuebox_complete;
-- +goose StatementBegin
CREATE PROCEDURE queuebox_complete(
    IN p_queue LONGTEXT CHARACTER SET utf8mb4 COLLATE {{bytes}},
    IN p_message_id LONGTEXT CHARACTER SET utf8mb4 COLLATE {{bytes}},
    IN p_claim_token LONGTEXT CHARACTER SET utf8mb4 COLLATE {{bytes}},
    IN p_result LONGBLOB)
    MODIFIES SQL DATA SQL SECURITY DEFINER
BEGIN
    DECLARE v_outcome, v_dead_reason, v_delay_us BIGINT;
    DECLARE v_time DATETIME(6);
    CALL queuebox_mark(p_queue, {{action.complete}}, p_message_id, p_claim_token, NULL, NULL, NULL, p_result, TRUE,
        v_outcome, v_dead_reason, v_time, v_delay_us);
END
-- +goose StatementEnd

-- Schedules a retry of a claimed message, or raises an error if the claim is lost.
DROP PROCEDURE IF EXISTS queuebox_retry;
-- +goose StatementBegin
CREATE PROCEDURE queuebox_retry(
    IN p_queue LONGTEXT CHARACTER SET utf8mb4 COLLATE {{bytes}},
    IN p_message_id LONGTEXT CHARACTER SET utf8mb4 COLLATE {{bytes}},
    IN p_claim_token LONGTEXT CHARACTER SET utf8mb4 COLLATE {{bytes}},
    IN p_delay_ms BIGINT,
    IN p_error LONGTEXT CHARACTER SET utf8mb4 COLLATE {{bytes}})
    MODIFIES SQL DATA SQL SECURITY DEFINER
BEGIN
    DECLARE v_outcome, v_dead_reason, v_delay_us BIGINT;
    DECLARE v_time DATETIME(6);
    CALL queuebox_mark(p_queue, {{action.retry}}, p_message_id, p_claim_token, p_delay_ms, NULL, p_error, NULL, TRUE,
        v_outcome, v_dead_reason, v_time, v_delay_us);
END
-- +goose StatementEnd

-- Dead-letters a claimed message, or raises an error if the claim is lost.
DROP PROCEDURE IF EXISTS queuebox_dead_letter;
-- +goose StatementBegin
CREATE PROCEDURE queuebox_dead_letter(
    IN p_queue LONGTEXT CHARACTER SET utf8mb4 COLLATE {{bytes}},
    IN p_message_id LONGTEXT CHARACTER SET utf8mb4 COLLATE {{bytes}},
    IN p_claim_token LONGTEXT CHARACTER SET utf8mb4 COLLATE {{bytes}},
    IN p_reason_code LONGTEXT CHARACTER SET utf8mb4 COLLATE {{bytes}},
    IN p_error LONGTEXT CHARACTER SET utf8mb4 COLLATE {{bytes}})
    MODIFIES SQL DATA SQL SECURITY DEFINER
BEGIN
    DECLARE v_outcome, v_dead_reason, v_delay_us BIGINT;
    DECLARE v_time DATETIME(6);
    CALL queuebox_mark(p_queue, {{action.dead_letter}}, p_message_id, p_claim_token, NULL, p_reason_code, p_error, NULL, TRUE,
        v_outcome, v_dead_reason, v_time, v_delay_us);
END
-- +goose StatementEnd

-- Fails in autocommit mode, where no savepoint outlives its statement. MySQL has no variable that
-- shows an open transaction, and a client's own check could be overtaken by its ROLLBACK.
DROP PROCEDURE IF EXISTS queuebox_check_transaction;
-- +goose StatementBegin
CREATE PROCEDURE queuebox_check_transaction()
    CONTAINS SQL SQL SECURITY DEFINER
BEGIN
    DECLARE EXIT HANDLER FOR 1305
        SIGNAL SQLSTATE '25000' SET MYSQL_ERRNO = 31003, MESSAGE_TEXT = 'queuebox: no_transaction: begin a transaction first';
    SAVEPOINT queuebox_check_transaction;
    RELEASE SAVEPOINT queuebox_check_transaction;
END
-- +goose StatementEnd

-- Settles a claimed message and returns the outcome, or no row if the claim is lost. It ignores the
-- arguments that do not belong to the action.
DROP PROCEDURE IF EXISTS queuebox_settle;
-- +goose StatementBegin
CREATE PROCEDURE queuebox_settle(
    IN p_queue LONGTEXT CHARACTER SET utf8mb4 COLLATE {{bytes}},
    IN p_action LONGTEXT CHARACTER SET utf8mb4 COLLATE {{bytes}},
    IN p_message_id LONGTEXT CHARACTER SET utf8mb4 COLLATE {{bytes}},
    IN p_claim_token LONGTEXT CHARACTER SET utf8mb4 COLLATE {{bytes}},
    IN p_delay_ms BIGINT,
    IN p_reason_code LONGTEXT CHARACTER SET utf8mb4 COLLATE {{bytes}},
    IN p_error LONGTEXT CHARACTER SET utf8mb4 COLLATE {{bytes}},
    IN p_result LONGBLOB)
    MODIFIES SQL DATA SQL SECURITY DEFINER
BEGIN
    DECLARE v_action INT DEFAULT CASE p_action WHEN 'complete' THEN {{action.complete}}
        WHEN 'retry' THEN {{action.retry}} WHEN 'dead_letter' THEN {{action.dead_letter}} END;
    DECLARE v_outcome, v_dead_reason, v_delay_us BIGINT;
    DECLARE v_time DATETIME(6);
    CALL queuebox_mark(p_queue, v_action, p_message_id, p_claim_token, p_delay_ms, IF(v_action = {{action.dead_letter}},
        p_reason_code, NULL),
        IF(v_action = {{action.complete}}, NULL, p_error), IF(v_action = {{action.complete}}, p_result, NULL), FALSE,
            v_outcome, v_dead_reason, v_time, v_delay_us);
    SELECT CASE v_outcome WHEN {{outcome.completed}} THEN 'COMPLETED' WHEN {{outcome.retried}} THEN 'RETRIED'
        WHEN {{outcome.dead}} THEN 'DEAD' ELSE 'CANCELLED' END AS outcome,
        CASE v_dead_reason WHEN {{reason.rejected}} THEN 'REJECTED'
            WHEN {{reason.attempts_exhausted}} THEN 'ATTEMPTS_EXHAUSTED' WHEN {{reason.expired}} THEN 'EXPIRED'
            ELSE '' END AS dead_reason,
        TIMESTAMPDIFF(MICROSECOND, '1970-01-01', v_time) DIV 1000 AS settle_time,
        (TIMESTAMPDIFF(MICROSECOND, '1970-01-01', v_time) + v_delay_us) DIV 1000 AS available_time
    FROM (SELECT 1 AS one) AS one WHERE v_outcome IS NOT NULL;
END
-- +goose StatementEnd

-- Returns how a claim was settled, either by a committed client transaction or through the API.
-- Returns no row if the claim was not settled or the retention period of the settlement has ended.
-- Indexes: primary keys.
DROP PROCEDURE IF EXISTS queuebox_outcome;
-- +goose StatementBegin
CREATE PROCEDURE queuebox_outcome(
    IN p_queue LONGTEXT CHARACTER SET utf8mb4 COLLATE {{bytes}},
    IN p_message_id LONGTEXT CHARACTER SET utf8mb4 COLLATE {{bytes}},
    IN p_claim_token LONGTEXT CHARACTER SET utf8mb4 COLLATE {{bytes}})
    READS SQL DATA SQL SECURITY DEFINER
BEGIN
    DECLARE v_queue_id BIGINT;
    DECLARE v_decoded_queue BIGINT;
    DECLARE v_position BIGINT UNSIGNED;
    DECLARE v_token BINARY(16);
    SELECT MAX(g.queue_id) INTO v_queue_id FROM queue_guard AS g FORCE INDEX (PRIMARY) WHERE g.name = p_queue LOCK IN SHARE MODE;
    CALL queuebox_decode_claim(p_message_id, p_claim_token, v_decoded_queue, v_position, v_token);
    SELECT CASE f.outcome WHEN {{outcome.completed}} THEN 'COMPLETED' WHEN {{outcome.retried}} THEN 'RETRIED'
        WHEN {{outcome.dead}} THEN 'DEAD' WHEN {{outcome.released}} THEN 'RELEASED' ELSE 'CANCELLED' END AS outcome,
        CASE f.dead_reason WHEN {{reason.rejected}} THEN 'REJECTED'
            WHEN {{reason.attempts_exhausted}} THEN 'ATTEMPTS_EXHAUSTED' WHEN {{reason.expired}} THEN 'EXPIRED'
            ELSE '' END AS dead_reason,
        TIMESTAMPDIFF(MICROSECOND, '1970-01-01', f.settle_time) DIV 1000 AS settle_time,
        TIMESTAMPDIFF(MICROSECOND, '1970-01-01', f.available_time) DIV 1000 AS available_time
    FROM (
        SELECT m.outcome, m.mark_dead_reason AS dead_reason, m.settle_time,
            m.settle_time + INTERVAL m.mark_delay_us MICROSECOND AS available_time
        FROM message AS m FORCE INDEX (PRIMARY)
        WHERE m.id = v_position DIV 2 AND m.queue_id = v_queue_id AND m.state = {{state.settling}} AND m.token = v_token
        UNION ALL
        SELECT s.outcome, s.dead_reason, s.settle_time, s.available_time
        FROM settlement AS s FORCE INDEX (PRIMARY)
        WHERE s.id = v_position DIV 2 AND s.token = v_token AND s.queue_id = v_queue_id AND s.action <> {{action.revoke}}
        UNION ALL
        SELECT {{outcome.completed}}, {{reason.none}}, c.finish_time, NULL
        FROM completed AS c FORCE INDEX (PRIMARY)
        WHERE c.id = v_position DIV 2 AND c.queue_id = v_queue_id AND c.token = v_token
        UNION ALL
        SELECT CASE d.state WHEN {{state.cancelled}} THEN {{outcome.cancelled}}
            ELSE {{outcome.dead}} END, d.dead_reason, d.finish_time, NULL
        FROM dead AS d FORCE INDEX (PRIMARY)
        WHERE d.id = v_position DIV 2 AND d.queue_id = v_queue_id AND d.token = v_token
            AND d.action NOT IN ({{action.none}}, {{action.revoke}})
    ) AS f
    WHERE v_decoded_queue = v_queue_id
    LIMIT 1;
END
-- +goose StatementEnd

-- Appends a message to the incoming table and returns its reference, the idempotency key. A replica
-- moves the message to the message table after the commit. The procedure does not look at the
-- queue, so it takes no lock.
DROP PROCEDURE IF EXISTS queuebox_append;
-- +goose StatementBegin
CREATE PROCEDURE queuebox_append(
    IN p_queue LONGTEXT CHARACTER SET utf8mb4 COLLATE {{bytes}},
    IN p_payload LONGBLOB,
    IN p_options LONGTEXT CHARACTER SET utf8mb4 COLLATE {{bytes}},
    OUT o_reference VARCHAR(255) CHARACTER SET utf8mb4 COLLATE {{bytes}})
    MODIFIES SQL DATA SQL SECURITY DEFINER
BEGIN
    -- The INSERT below changes the caller's LAST_INSERT_ID(), so save the value and restore it.
    DECLARE v_last_insert_id BIGINT UNSIGNED DEFAULT LAST_INSERT_ID();
    DECLARE v_now DATETIME(6) DEFAULT {{utc}};
    DECLARE v_names, v_name, v_value, v_type LONGTEXT CHARACTER SET utf8mb4 COLLATE {{bytes}};
    DECLARE v_content_type, v_ordering_key, v_key LONGTEXT CHARACTER SET utf8mb4 COLLATE {{bytes}} DEFAULT '';
    DECLARE v_group_key, v_batch_key, v_batch_queue, v_after_batch LONGTEXT CHARACTER SET utf8mb4 COLLATE {{bytes}};
    DECLARE v_attributes, v_metadata, v_flow LONGTEXT CHARACTER SET utf8mb4 COLLATE {{bytes}};
    DECLARE v_n, v_priority, v_max_attempts, v_max_delay_ms BIGINT DEFAULT 0;
    DECLARE v_require_success, v_replace_pending, v_group_inherited, v_batch_inherited BOOLEAN DEFAULT FALSE;
    DECLARE v_number, v_delay_ms, v_available_time, v_expire_time BIGINT;

    CALL queuebox_check_name('queue', p_queue);
    CALL queuebox_reject(CASE
        WHEN COALESCE(p_queue, '') = '' THEN 'queue_is_empty: pass the name of a queue'
        WHEN p_queue REGEXP '^[[:space:]]|[[:space:]]$' THEN 'queue_has_whitespace: the name must not start or end with whitespace'
        WHEN p_payload IS NULL THEN 'payload_is_null: pass an empty value for a message without a payload'
        WHEN OCTET_LENGTH(p_payload) > 33554432 THEN 'payload_too_large: at most 32 MiB are allowed'
        WHEN COALESCE(p_options, '') = '' THEN NULL
        WHEN NOT JSON_VALID(p_options) OR REPLACE(p_options, '\\\\', '') REGEXP '\\\\[^"/bfnrtu]' THEN 'options_not_json: pass a JSON object'
        WHEN JSON_TYPE(p_options) <> 'OBJECT' THEN 'options_not_object: pass a JSON object'
    END);
    SET v_names = JSON_KEYS(NULLIF(p_options, ''));
    WHILE v_n < JSON_LENGTH(v_names) DO
        SET v_name = JSON_UNQUOTE(JSON_EXTRACT(v_names, CONCAT('$[', v_n, ']'))), v_n = v_n + 1;
        IF v_name NOT IN ('content_type', 'attributes', 'metadata', 'idempotency_key', 'ordering_key', 'priority', 'delay_ms',
            'available_time', 'max_attempts', 'expire_time', 'group_key', 'batch_key', 'batch_queue', 'after_batch',
            'require_success', 'replace_pending', 'max_delay_ms', 'group_inherited', 'batch_inherited', 'require_transaction') THEN
            CALL queuebox_reject(CONCAT('options_unknown_name: there is no option ', LEFT(v_name, 64)));
        END IF;
        SET v_value = JSON_EXTRACT(p_options, CONCAT('$.', v_name));
        SET v_type = JSON_TYPE(v_value);
        IF v_type = 'STRING' THEN
            -- MySQL's JSON_VALUE is NULL for more than 512 characters. Older releases of MariaDB
            -- lose characters outside the Basic Multilingual Plane in JSON_UNQUOTE.
            SET v_value = COALESCE(JSON_VALUE(v_value, '$') COLLATE utf8mb4_bin, JSON_UNQUOTE(v_value));
        END IF;
        -- Drivers and JSON_OBJECT differ in the types that they give to values, so a number or an
        -- object may also be passed as a string, and a text as a number.
        IF v_type = 'NULL' OR v_value = '' THEN
            BEGIN END;
        ELSEIF v_name = 'attributes' THEN
            CALL queuebox_check_map(v_name, v_value, 65536);
            SET v_attributes = v_value;
        ELSEIF v_name = 'metadata' THEN
            CALL queuebox_check_map(v_name, v_value, 4096);
            SET v_metadata = v_value;
        ELSEIF v_name IN ('require_success', 'replace_pending', 'group_inherited', 'batch_inherited', 'require_transaction') THEN
            IF v_value NOT IN ('true', 'false', '1', '0') THEN
                CALL queuebox_reject(CONCAT(v_name, '_not_boolean: pass true, false, 1 or 0'));
            ELSEIF v_name = 'require_transaction' THEN
                IF v_value IN ('true', '1') THEN
                    CALL queuebox_check_transaction();
                END IF;
            ELSEIF v_name = 'require_success' THEN
                SET v_require_success = v_value IN ('true', '1');
            ELSEIF v_name = 'group_inherited' THEN
                SET v_group_inherited = v_value IN ('true', '1');
            ELSEIF v_name = 'batch_inherited' THEN
                SET v_batch_inherited = v_value IN ('true', '1');
            ELSE
                SET v_replace_pending = v_value IN ('true', '1');
            END IF;
        ELSEIF v_name IN ('content_type', 'idempotency_key', 'ordering_key', 'group_key', 'batch_key', 'batch_queue', 'after_batch') THEN
            IF v_type IN ('OBJECT', 'ARRAY', 'BOOLEAN') THEN
                CALL queuebox_reject(CONCAT(v_name, '_not_text: pass a string'));
            END IF;
            CALL queuebox_check_name(v_name, v_value);
            CASE v_name
                WHEN 'content_type' THEN SET v_content_type = v_value;
                WHEN 'idempotency_key' THEN SET v_key = v_value;
                WHEN 'group_key' THEN SET v_group_key = v_value;
                WHEN 'batch_key' THEN SET v_batch_key = v_value;
                WHEN 'batch_queue' THEN SET v_batch_queue = v_value;
                WHEN 'after_batch' THEN SET v_after_batch = v_value;
                ELSE SET v_ordering_key = v_value;
            END CASE;
        ELSE
            IF v_value NOT REGEXP '^-?[0-9]{1,20}([.]0+)?$' THEN
                CALL queuebox_reject(CONCAT(v_name, '_not_integer: pass an integer'));
            END IF;
            -- The limits fit a BIGINT and are out of range for every option.
            SET v_number = LEAST(GREATEST(CAST(v_value AS DECIMAL(20)), -99999999999999), 99999999999999);
            CASE v_name
                WHEN 'priority' THEN SET v_priority = v_number;
                WHEN 'max_attempts' THEN SET v_max_attempts = v_number;
                WHEN 'delay_ms' THEN SET v_delay_ms = v_number;
                WHEN 'available_time' THEN SET v_available_time = v_number;
                WHEN 'max_delay_ms' THEN SET v_max_delay_ms = v_number;
                ELSE SET v_expire_time = v_number;
            END CASE;
        END IF;
    END WHILE;
    CALL queuebox_reject(CASE
        WHEN v_priority NOT BETWEEN -2147483648 AND 2147483647 THEN 'priority_out_of_range: pass a 32-bit integer'
        WHEN v_max_attempts NOT BETWEEN 0 AND 2147483647 THEN 'max_attempts_out_of_range: pass 0 to 2147483647'
        WHEN v_delay_ms NOT BETWEEN 0 AND 315360000000 THEN 'delay_out_of_range: delay_ms must be between 0 and 10 years'
        WHEN v_delay_ms IS NOT NULL AND v_available_time IS NOT NULL THEN 'delay_and_available_time: set only one of delay_ms and available_time'
        WHEN v_available_time NOT BETWEEN 0 AND 7258118400000 THEN 'available_time_out_of_range: pass a time between 1970 and 2200'
        WHEN v_expire_time NOT BETWEEN 0 AND 7258118400000 THEN 'expire_time_out_of_range: pass a time between 1970 and 2200'
        WHEN ASCII(v_ordering_key) = 29
            THEN 'ordering_key_is_reserved: it must not start with U+001D'
        WHEN v_batch_queue IS NOT NULL AND v_batch_key IS NULL
            THEN 'batch_queue_without_batch_key: set batch_key too'
        WHEN v_batch_queue REGEXP '^[[:space:]]|[[:space:]]$'
            THEN 'batch_queue_has_whitespace: the name must not start or end with whitespace'
        WHEN v_after_batch IS NOT NULL AND v_ordering_key <> ''
            THEN 'after_batch_and_ordering_key: set only one of after_batch and ordering_key'
        WHEN v_after_batch IS NOT NULL AND v_expire_time IS NOT NULL
            THEN 'after_batch_and_expire_time: set only one of after_batch and expire_time'
        WHEN v_after_batch = v_batch_key AND COALESCE(v_batch_queue, p_queue) = p_queue
            THEN 'after_batch_is_own_batch: a callback cannot be a member of the batch that it waits for'
        WHEN v_require_success AND v_after_batch IS NULL
            THEN 'require_success_without_after_batch: set after_batch too'
        WHEN v_replace_pending AND v_ordering_key = ''
            THEN 'replace_pending_without_ordering_key: set ordering_key too'
        WHEN v_replace_pending AND v_batch_key IS NOT NULL AND NOT v_batch_inherited
            THEN 'batch_key_and_replace_pending: a debounced message cannot be a member of a batch'
        WHEN v_max_delay_ms NOT BETWEEN 0 AND 315360000000 OR (v_max_delay_ms > 0 AND v_max_delay_ms < v_delay_ms)
            THEN 'max_delay_out_of_range: max_delay_ms must be between delay_ms and 10 years'
        WHEN v_max_delay_ms > 0 AND NOT v_replace_pending
            THEN 'max_delay_without_replace_pending: set replace_pending too'
    END);
    IF v_replace_pending THEN
        -- A debounced message inherits no batch (F6).
        SET v_batch_key = NULL, v_batch_queue = NULL;
    ELSEIF v_batch_key IS NOT NULL THEN
        SET v_batch_queue = COALESCE(v_batch_queue, p_queue);
    END IF;
    -- The options without a column are stored as storage.Flow.
    IF v_after_batch IS NOT NULL THEN
        SET v_flow = CONCAT('{"after_batch":', JSON_QUOTE(v_after_batch), ',"require_success":', IF(v_require_success, 'true', 'false'), '}');
    ELSEIF v_replace_pending THEN
        SET v_flow = CONCAT('{"replace_pending":true,"max_delay_ms":', v_max_delay_ms, '}');
    END IF;
    IF v_group_inherited OR v_batch_inherited THEN
        SET v_flow = CONCAT('{"group_inherited":', IF(v_group_inherited, 'true', 'false'),
            ',"batch_inherited":', IF(v_batch_inherited, 'true', 'false'), COALESCE(CONCAT(',', SUBSTRING(v_flow, 2)), '}'));
    END IF;
    IF v_key = '' THEN
        -- UUID() also makes the server log a triggering statement by row, so that a standby does not
        -- generate a different key.
        SET v_key = CONCAT('tx-', LOWER(LPAD(HEX(TIMESTAMPDIFF(MICROSECOND, '1970-01-01', v_now)), 14, '0')),
            LEFT(SHA2(CONCAT(UUID(), RAND()), 256), 20));
    END IF;
    INSERT INTO incoming (queue, priority, max_attempts, payload_bytes, delay_us, available_time, expire_time, create_time,
        content_type, ordering_key, group_key, batch_queue, batch_key, idempotency_key, attributes, metadata, flow, payload)
    VALUES (p_queue, v_priority, v_max_attempts, OCTET_LENGTH(p_payload), v_delay_ms * 1000,
        TIMESTAMP('1970-01-01') + INTERVAL v_available_time * 1000 MICROSECOND,
        TIMESTAMP('1970-01-01') + INTERVAL v_expire_time * 1000 MICROSECOND, v_now,
        v_content_type, v_ordering_key, v_group_key, v_batch_queue, v_batch_key, v_key, v_attributes, v_metadata, v_flow, p_payload);
    DO LAST_INSERT_ID(v_last_insert_id);
    SET o_reference = v_key;
END
-- +goose StatementEnd

-- A later migration must change queuebox_append instead of this procedure. Dropping a procedure
-- revokes the grants on it, and accounts that only enqueue have no other.
DROP PROCEDURE IF EXISTS queuebox_enqueue;
-- +goose StatementBegin
CREATE PROCEDURE queuebox_enqueue(
    IN p_queue LONGTEXT CHARACTER SET utf8mb4 COLLATE {{bytes}},
    IN p_payload LONGBLOB,
    IN p_options LONGTEXT CHARACTER SET utf8mb4 COLLATE {{bytes}},
    OUT o_reference VARCHAR(255) CHARACTER SET utf8mb4 COLLATE {{bytes}})
    MODIFIES SQL DATA SQL SECURITY DEFINER
BEGIN
    CALL queuebox_append(p_queue, p_payload, p_options, o_reference);
END
-- +goose StatementEnd

-- Completes a claimed message and enqueues its follow-ups, or does neither, so that a COMMIT that is
-- queued behind the call cannot store a part. With p_restart, an error also replaces the caller's
-- transaction with a read-only one. Each follow-up is three lengths of four bytes, and then the
-- queue, payload and options. JSON would inflate the payloads and be parsed again for each element.
DROP PROCEDURE IF EXISTS queuebox_complete_in_transaction;
-- +goose StatementBegin
CREATE PROCEDURE queuebox_complete_in_transaction(
    IN p_queue LONGTEXT CHARACTER SET utf8mb4 COLLATE {{bytes}},
    IN p_message_id LONGTEXT CHARACTER SET utf8mb4 COLLATE {{bytes}},
    IN p_claim_token LONGTEXT CHARACTER SET utf8mb4 COLLATE {{bytes}},
    IN p_result LONGBLOB,
    IN p_follow_ups LONGBLOB,
    IN p_restart BOOLEAN)
    MODIFIES SQL DATA SQL SECURITY DEFINER
BEGIN
    DECLARE v_size BIGINT DEFAULT OCTET_LENGTH(p_follow_ups);
    -- Each use of a variable copies its value, so the follow-ups pass through a smaller buffer.
    DECLARE v_step BIGINT DEFAULT v_size DIV 64 + 1024;
    DECLARE v_read, v_used BIGINT DEFAULT 0;
    DECLARE v_buffer, v_header, v_fields LONGBLOB DEFAULT '';
    DECLARE v_queue_bytes, v_payload_bytes, v_options_bytes, v_bytes BIGINT;
    DECLARE v_reference VARCHAR(255) CHARACTER SET utf8mb4 COLLATE {{bytes}};
    CALL queuebox_check_transaction();
    SAVEPOINT queuebox_complete;
    BEGIN
        DECLARE EXIT HANDLER FOR SQLEXCEPTION
        BEGIN
            IF p_restart THEN
                ROLLBACK;
                START TRANSACTION READ ONLY;
            ELSE
                BEGIN
                    -- A deadlock has already undone the transaction, and its savepoints with it.
                    DECLARE CONTINUE HANDLER FOR 1305 BEGIN END;
                    ROLLBACK TO SAVEPOINT queuebox_complete;
                END;
            END IF;
            RESIGNAL;
        END;
        WHILE v_used < v_size DO
            SET v_header = LEFT(v_buffer, 12);
            SET v_queue_bytes = CONV(CONCAT('0', HEX(SUBSTRING(v_header, 1, 4))), 16, 10);
            SET v_payload_bytes = CONV(CONCAT('0', HEX(SUBSTRING(v_header, 5, 4))), 16, 10);
            SET v_options_bytes = CONV(CONCAT('0', HEX(SUBSTRING(v_header, 9, 4))), 16, 10);
            SET v_bytes = 12 + v_queue_bytes + v_payload_bytes + v_options_bytes;
            IF v_used + v_bytes <= v_read THEN
                SET v_fields = SUBSTRING(v_buffer, 13, v_bytes - 12);
                SET v_buffer = SUBSTRING(v_buffer, v_bytes + 1);
                SET v_used = v_used + v_bytes;
                CALL queuebox_enqueue(CONVERT(LEFT(v_fields, v_queue_bytes) USING utf8mb4),
                    SUBSTRING(v_fields, v_queue_bytes + 1, v_payload_bytes),
                    CONVERT(RIGHT(v_fields, v_options_bytes) USING utf8mb4), v_reference);
            ELSEIF v_read < v_size THEN
                SET v_buffer = CONCAT(v_buffer, SUBSTRING(p_follow_ups, v_read + 1, v_step));
                SET v_read = LEAST(v_read + v_step, v_size);
            ELSE
                CALL queuebox_reject('follow_ups_malformed: a length exceeds the rest of the value');
            END IF;
        END WHILE;
        -- KILL QUERY and a statement timeout skip the handler. With the completion last, a COMMIT
        -- then stores some follow-ups of a message that is delivered again, and none is lost.
        CALL queuebox_complete(p_queue, p_message_id, p_claim_token, p_result);
    END;
    RELEASE SAVEPOINT queuebox_complete;
END
-- +goose StatementEnd

-- Encodes a message id (kind m) or a claim token (kind t) as package wireid does.
DROP PROCEDURE IF EXISTS queuebox_encode;
-- +goose StatementBegin
CREATE PROCEDURE queuebox_encode(
    IN p_kind CHAR(1) CHARACTER SET utf8mb4 COLLATE {{bytes}}, IN p_raw VARBINARY(32),
    OUT o_text VARCHAR(64) CHARACTER SET utf8mb4 COLLATE {{bytes}})
    NO SQL SQL SECURITY DEFINER
BEGIN
    DECLARE v_crc BIGINT UNSIGNED DEFAULT 4294967295;
    DECLARE v_hex VARCHAR(80) CHARACTER SET utf8mb4 COLLATE {{bytes}};
    DECLARE v_n INT DEFAULT 1;
    -- Each step adds one byte to the CRC-32C. The constants are the remainders of the single bits.
    WHILE v_n <= LENGTH(p_raw) + 1 DO
        SET v_crc = v_crc ^ ASCII(SUBSTRING(CONCAT(CAST(p_kind AS BINARY), p_raw), v_n, 1)), v_n = v_n + 1;
        SET v_crc = (v_crc >> 8) ^ IF(v_crc & 1, 4067132163, 0) ^ IF(v_crc & 2, 3778769143, 0) ^ IF(v_crc & 4, 3348797215, 0)
            ^ IF(v_crc & 8, 2329499855, 0) ^ IF(v_crc & 16, 274646895, 0) ^ IF(v_crc & 32, 549293790, 0)
            ^ IF(v_crc & 64, 1098587580, 0) ^ IF(v_crc & 128, 2197175160, 0);
    END WHILE;
    SET v_hex = CONCAT(HEX(p_raw), LPAD(HEX(v_crc ^ 4294967295), 8, '0')), o_text = '', v_n = 1;
    -- Five bytes become eight characters.
    WHILE v_n <= LENGTH(v_hex) DO
        SET o_text = CONCAT(o_text, LPAD(CONV(RPAD(SUBSTRING(v_hex, v_n, 10), 10, '0'), 16, 32), 8, '0')), v_n = v_n + 10;
    END WHILE;
    -- Map the digits 0-9 and A-V that CONV uses to the id alphabet, which omits i, l, o and u.
    SET o_text = REPLACE(REPLACE(REPLACE(REPLACE(o_text, 'I', 'j'), 'J', 'k'), 'K', 'm'), 'L', 'n');
    SET o_text = REPLACE(REPLACE(REPLACE(REPLACE(o_text, 'M', 'p'), 'N', 'q'), 'O', 'r'), 'P', 's');
    SET o_text = REPLACE(REPLACE(REPLACE(REPLACE(o_text, 'Q', 't'), 'R', 'v'), 'S', 'w'), 'T', 'x');
    SET o_text = LOWER(REPLACE(REPLACE(o_text, 'U', 'y'), 'V', 'z'));
    SET o_text = CONCAT(p_kind, LEFT(o_text, CEILING(LENGTH(v_hex) * 4 / 5)));
END
-- +goose StatementEnd

-- Claims one message in a client transaction. The claim is never committed without a settlement
-- mark, so only the row lock protects it. The transaction must use READ COMMITTED. If no row is
-- returned, the client must roll back.
--
-- The procedure finds candidates without locking them and then locks the first that is free. A
-- locking scan could keep the locks of the leased rows that it passes, and so block their workers
-- until this transaction ends. For the same reason, the procedure gives up if the row that it locked
-- is no longer claimable. Rows that other row-lock workers hold still look pending, so the limit on
-- candidates is also the limit on concurrent claims.
--
-- Like any claim, it leaves the expired lease of a member of a group to the sweep (G3).
--
-- Indexes: queue_name, message_ready, message_delayed, primary keys.
DROP PROCEDURE IF EXISTS queuebox_take;
-- +goose StatementBegin
CREATE PROCEDURE queuebox_take(
    IN p_queue VARCHAR(255) CHARACTER SET utf8mb4 COLLATE {{bytes}},
    IN p_worker_id VARCHAR(255) CHARACTER SET utf8mb4 COLLATE {{bytes}},
    IN p_lease_ms BIGINT)
    MODIFIES SQL DATA SQL SECURITY DEFINER
BEGIN
    DECLARE v_now DATETIME(6) DEFAULT {{utc}};
    DECLARE v_queue_id, v_max_attempt_us, v_max_attempts, v_lowest, v_candidate, v_id, v_position, v_created BIGINT;
    DECLARE v_paused, v_limited, v_taken BOOLEAN DEFAULT FALSE;
    DECLARE v_token BINARY(16) DEFAULT UNHEX(LEFT(SHA2(CONCAT(UUID(), RAND()), 256), 32));
    DECLARE v_message_id, v_claim_token VARCHAR(64) CHARACTER SET utf8mb4 COLLATE {{bytes}};
    DECLARE candidates CURSOR FOR
        SELECT c.id FROM (
            (SELECT m.id, m.neg_priority, m.ready_time FROM message AS m FORCE INDEX (message_ready)
                WHERE m.queue_id = v_queue_id AND m.stage = {{stage.ready}}
                  AND (m.state = {{state.pending}} OR (m.state = {{state.processing}} AND m.lease_end <= v_now
                      AND m.group_key IS NULL)) AND m.cancel_requested = 0
                  AND (m.max_attempts = 0 OR m.attempt < m.max_attempts) AND (m.expire_time IS NULL OR m.expire_time > v_now)
                ORDER BY m.neg_priority, m.ready_time, m.id LIMIT 200)
            UNION ALL
            (SELECT m.id, m.neg_priority, m.ready_time FROM message AS m FORCE INDEX (message_delayed)
                WHERE m.queue_id = v_queue_id AND m.stage = {{stage.delayed}} AND m.ready_time <= v_now
                  AND (m.state = {{state.pending}} OR (m.state = {{state.processing}} AND m.lease_end <= v_now
                      AND m.group_key IS NULL)) AND m.cancel_requested = 0
                  AND (m.max_attempts = 0 OR m.attempt < m.max_attempts) AND (m.expire_time IS NULL OR m.expire_time > v_now)
                ORDER BY m.ready_time, m.id LIMIT 200)
            UNION ALL
            (SELECT m.id, m.neg_priority, m.ready_time FROM message AS m FORCE INDEX (message_ready)
                WHERE m.queue_id = v_queue_id AND m.stage = {{stage.delayed}} AND m.neg_priority < v_lowest AND m.ready_time <= v_now
                  AND m.state = {{state.pending}} AND m.cancel_requested = 0
                  AND (m.max_attempts = 0 OR m.attempt < m.max_attempts) AND (m.expire_time IS NULL OR m.expire_time > v_now)
                ORDER BY m.neg_priority, m.ready_time, m.id LIMIT 200)
        ) AS c ORDER BY c.neg_priority, c.ready_time, c.id;
    DECLARE CONTINUE HANDLER FOR NOT FOUND BEGIN END;

    CALL queuebox_check_transaction();
    SELECT q.queue_id, q.paused, q.max_in_flight > 0 OR q.max_claims_per_second > 0, q.max_attempt_us, q.max_attempts
        INTO v_queue_id, v_paused, v_limited, v_max_attempt_us, v_max_attempts FROM queue AS q WHERE q.name = p_queue;
    IF v_queue_id IS NULL THEN
        SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = 'queuebox: queue_not_found';
    ELSEIF v_limited THEN
        SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = 'queuebox: queue_has_limits';
    END IF;
    SET p_lease_ms = LEAST(p_lease_ms, 2147483647, COALESCE(v_max_attempt_us DIV 1000, p_lease_ms));
    IF NOT v_paused AND p_lease_ms > 0 THEN
        -- If 200 messages are due, others with a higher priority may be due as well (C9).
        SELECT IF(COUNT(*) = 200, MAX(e.neg_priority), NULL) INTO v_lowest FROM (
            SELECT m.neg_priority FROM message AS m FORCE INDEX (message_delayed)
                WHERE m.queue_id = v_queue_id AND m.stage = {{stage.delayed}} AND m.ready_time <= v_now
                ORDER BY m.ready_time, m.id LIMIT 200) AS e;
        OPEN candidates;
        REPEAT
            SET v_candidate = NULL;
            FETCH candidates INTO v_candidate;
            SELECT m.id, 2 * m.id + (m.key_id IS NOT NULL OR m.group_key IS NOT NULL OR m.flow IS NOT NULL),
                    TIMESTAMPDIFF(MICROSECOND, '1970-01-01', m.create_time),
                    (m.stage = {{stage.ready}} OR (m.stage = {{stage.delayed}} AND m.ready_time <= v_now))
                    AND (m.state = {{state.pending}} OR (m.state = {{state.processing}} AND m.lease_end <= v_now
                        AND m.group_key IS NULL)) AND m.cancel_requested = 0
                    AND (m.max_attempts = 0 OR m.attempt < m.max_attempts) AND (m.expire_time IS NULL OR m.expire_time > v_now)
                INTO v_id, v_position, v_created, v_taken
                FROM message AS m FORCE INDEX (PRIMARY) WHERE m.id = v_candidate FOR UPDATE SKIP LOCKED;
        UNTIL v_candidate IS NULL OR v_id IS NOT NULL END REPEAT;
        CLOSE candidates;
    END IF;
    IF v_taken THEN
        -- Record an expired lease as a failed attempt (S16), as the append_expired fragment does.
        UPDATE message AS m FORCE INDEX (PRIMARY)
            SET m.attempt_history = JSON_ARRAY_APPEND(
                JSON_REMOVE(COALESCE(m.attempt_history, '[]'), IF(JSON_LENGTH(m.attempt_history) >= 10, '$[0]', '$[10]')),
                '$', JSON_ARRAY(m.attempt, IF(TIMESTAMPDIFF(MICROSECOND, m.claim_time, m.lease_end) >= v_max_attempt_us, 4, 1),
                    TIMESTAMPDIFF(MICROSECOND, '1970-01-01', m.claim_time), TIMESTAMPDIFF(MICROSECOND, '1970-01-01', m.lease_end),
                    m.worker_id, ''))
            WHERE m.id = v_id AND m.state = {{state.processing}};
        UPDATE message AS m FORCE INDEX (PRIMARY)
            SET m.stage = {{stage.ready}}, m.state = {{state.processing}}, m.token = v_token, m.claim_time = v_now,
                m.lease_us = p_lease_ms * 1000,
                m.lease_end = v_now + INTERVAL p_lease_ms * 1000 MICROSECOND, m.worker_id = COALESCE(p_worker_id, ''),
                m.max_attempts = CASE WHEN m.limit_base IS NULL THEN m.max_attempts WHEN v_max_attempts = 0 THEN 0
                    ELSE LEAST(GREATEST(m.limit_base + v_max_attempts, m.attempt + 1), 2147483647) END,
                m.attempt = m.attempt + 1
            WHERE m.id = v_id;
        CALL queuebox_encode('m',
            UNHEX(CONCAT(LPAD(HEX(v_queue_id), 14, '0'), LPAD(HEX(v_position), 16, '0'), LPAD(HEX(v_created), 16, '0'))), v_message_id);
        CALL queuebox_encode('t', v_token, v_claim_token);
    END IF;
    SELECT v_message_id AS message_id, v_claim_token AS claim_token, p_lease_ms AS lease_ms, m.payload, m.content_type, m.attributes,
        m.metadata, m.idempotency_key,
        COALESCE(k.name, '') AS ordering_key, -m.neg_priority AS priority, m.attempt, m.max_attempts,
        v_created DIV 1000 AS create_time, TIMESTAMPDIFF(MICROSECOND, '1970-01-01', m.ready_time) DIV 1000 AS available_time,
        TIMESTAMPDIFF(MICROSECOND, '1970-01-01', m.claim_time) DIV 1000 AS claim_time,
        TIMESTAMPDIFF(MICROSECOND, '1970-01-01', m.expire_time) DIV 1000 AS expire_time, COALESCE(m.last_error, '') AS last_error,
        COALESCE(m.group_key, '') AS group_key, COALESCE(JSON_VALUE(m.flow, '$.batch.key'), '') AS batch_key,
        COALESCE(JSON_VALUE(m.flow, '$.batch.queue'), '') AS batch_queue, COALESCE(JSON_VALUE(m.flow, '$.after_batch'), '') AS after_batch,
        CAST(COALESCE(JSON_VALUE(m.flow, '$.outcome.completed'), 0) AS SIGNED) AS completed_count,
        CAST(COALESCE(JSON_VALUE(m.flow, '$.outcome.dead'), 0) AS SIGNED) AS dead_count,
        CAST(COALESCE(JSON_VALUE(m.flow, '$.outcome.cancelled'), 0) AS SIGNED) AS cancelled_count
    FROM message AS m FORCE INDEX (PRIMARY) LEFT JOIN ordering_key AS k FORCE INDEX (PRIMARY) ON k.key_id = m.key_id
    WHERE m.id = v_id AND v_taken;
END
-- +goose StatementEnd
