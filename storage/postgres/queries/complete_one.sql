-- Fast path for complete.sql with one message and no ordering key. Executor startup dominates the
-- cost, and this plan has half as many nodes. The clock is read outside the locking SELECT, whose
-- select list is evaluated before the lock is taken.
--
-- Returns no row if the message could not be locked. Otherwise the row reports whether the lease
-- was live and, if the message was completed, its position. A live lease with a NULL position means
-- that the claim's status is unknown.
--
-- Index: message_pkey.
WITH locked AS MATERIALIZED (
    SELECT h.tid, h.lease_end, clock_timestamp() AS now
    FROM (
        SELECT m.ctid AS tid, m.lease_end
        FROM queuebox.message m
        WHERE m.queue_id = $1::bigint AND m.position = $2::bigint
          AND CASE WHEN m.token = $3::uuid THEN m.state = 1 ELSE false END
        FOR UPDATE SKIP LOCKED
    ) h
),
removed AS (
    DELETE FROM queuebox.message m
    WHERE m.ctid = (SELECT l.tid FROM locked l WHERE l.lease_end > l.now)
    RETURNING m.position
),
completed AS (
    INSERT INTO queuebox.completed ({{copied_columns}},
        position, finish_time, ready_time, expire_time, token, priority, attempt, max_attempts, last_error,
        reason_code)
    SELECT {{copied_columns "m"}},
        m.position, (SELECT l.now FROM locked l), m.ready_time, m.expire_time, m.token, m.priority, m.attempt,
        m.max_attempts, m.last_error, m.reason_code
    FROM queuebox.message m
    WHERE m.ctid = (SELECT l.tid FROM locked l WHERE l.lease_end > l.now)
)
SELECT clock_timestamp(), l.now, l.lease_end > l.now, (SELECT r.position FROM removed r)
FROM locked l
