-- The statements that applications run in their own transactions.

-- name: client/enqueue
-- Enqueues a message in a client transaction (E12). On MariaDB, JSON_OBJECT is NULL if a value is
-- not valid UTF-8, which must raise an error instead of dropping every option.
CALL queuebox_enqueue(0x71 /* queue */, ?, COALESCE(JSON_OBJECT('content_type', ?, 'attributes', ?, 'idempotency_key', ?, 'ordering_key', ?,
    'priority', ?, 'delay_ms', ?, 'available_time', ?, 'max_attempts', ?, 'expire_time', ?), 'invalid'), @queuebox_reference)

-- name: client/complete
-- Completes a claimed message in a client transaction (E12).
CALL queuebox_settle(0x71 /* queue */, 'complete', ?, ?, NULL, NULL, NULL, ?)

-- name: client/retry
-- Schedules a retry of a claimed message in a client transaction (E12).
CALL queuebox_settle(0x71 /* queue */, 'retry', ?, ?, ?, NULL, ?, NULL)

-- name: client/dead_letter
-- Dead-letters a claimed message in a client transaction (E12).
CALL queuebox_settle(0x71 /* queue */, 'dead_letter', ?, ?, NULL, ?, ?, NULL)

-- name: client/outcome
-- Returns how a claim was settled (E12).
CALL queuebox_outcome(0x71 /* queue */, ?, ?)

-- name: client/take
-- Claims one message in a client transaction, for a row-lock worker (CF2).
CALL queuebox_take(0x71 /* queue */, ?, ?)

-- name: client/lock
-- Takes the session's advisory lock on a key without waiting, and reports whether it did (CF4).
SELECT COALESCE(GET_LOCK({{advisory_key}}, 0), 0) AS locked

-- name: client/unlock
-- Releases the lock that lock took, and reports whether the session held it (CF6).
SELECT COALESCE(RELEASE_LOCK({{advisory_key}}), 0) AS unlocked

-- part: advisory_key
-- The name of the advisory lock for an application's lock key. The name contains the first 8 bytes
-- of the key's SHA-256 (CF5). Applications depend on this name, so it must never change.
CONCAT('queuebox-', LEFT(SHA2(?, 256), 16))
