-- Cancels the live message ($1 queue id, $2 position, $3 create time), waiting up to lock_timeout
-- for its row (S14).
--
-- An unleased message moves to the dead table with its last claim token and action 0 (not
-- settled). A leased message stays with its worker and has cancel_requested set (a HOT update). A
-- settling message, which a client transaction has already settled, is unchanged.
--
-- Returns the new state, NULL for a settling message, or no row if the message is not live.
--
-- Index: message_pkey.
WITH locked AS MATERIALIZED (
    SELECT m.queue_id, m.position, m.state, m.lease_end, m.cancel_requested
    FROM queuebox.message m
    WHERE m.queue_id = $1::bigint AND m.position = $2::bigint AND m.create_time = $3::timestamptz
    FOR UPDATE
),
-- Read the clock once per row, after the row is locked.
timed AS MATERIALIZED (
    SELECT l.*, clock_timestamp() AS now FROM locked l
),
decided AS MATERIALIZED (
    SELECT t.*, CASE WHEN t.state = 0 OR (t.state = 1 AND t.lease_end <= t.now) THEN 5 WHEN t.state = 1 THEN 1 END AS new_state
    FROM timed t
),
requested AS (
    UPDATE queuebox.message m
    SET cancel_requested = true
    FROM decided d
    WHERE {{join_message "d"}} AND d.new_state = 1 AND NOT d.cancel_requested
),
removed AS (
    DELETE FROM queuebox.message m
    USING decided d
    WHERE {{join_message "d"}} AND d.new_state = 5
    RETURNING d.now, m.*, CASE WHEN m.state = 1 THEN {{append_expired}} ELSE m.metadata END AS new_metadata
),
dead AS (
    INSERT INTO queuebox.dead ({{copied_columns}},
        position, finish_time, ready_time, expire_time, token, priority, attempt, max_attempts, wire_bytes,
        state, action, dead_reason, last_error, reason_code, ordering_key)
    SELECT {{copied_columns "r" "r.new_metadata"}},
        r.position, r.now, r.ready_time, r.expire_time, r.token, r.priority, r.attempt, r.max_attempts,
        r.wire_bytes, 5, 0, 0, r.last_error, r.reason_code,
        (SELECT k.name FROM queuebox.ordering_key k WHERE k.key_id = r.key_id)
    FROM removed r
)
SELECT d.now, d.new_state::smallint FROM decided d
