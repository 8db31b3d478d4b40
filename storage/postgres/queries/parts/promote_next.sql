-- The CTEs that complete_ordered.sql adds to complete.sql. Each completed message was the head of
-- its ordering key, so the first parked message becomes the head (O5), unless a dead message blocks
-- the key (O7). The caller has locked the keys with lock_keys.sql.
--
-- The successor is chosen first and locked afterward, so SKIP LOCKED can never promote a later
-- message instead. SweepKeys later promotes a successor that was locked, and unblocks keys whose
-- dead message is gone (O9).
--
-- A promoted message stays delayed only if its ready time is after both the current time and its
-- create time. The second condition avoids a false delay after the clock is set back (D20).
--
-- Indexes: message_parked, ordering_key_pkey, queue_pkey, dead_pkey.
successors AS MATERIALIZED (
    SELECT p.tid
    FROM removed r CROSS JOIN LATERAL (
        SELECT m.ctid AS tid, m.position FROM queuebox.message m
        WHERE m.key_id = r.key_id AND m.stage = 2
        ORDER BY m.position
        LIMIT 1
    ) p
    WHERE r.stage < 2 AND CASE WHEN (SELECT current_setting('queuebox.blocked', true) = 'false') THEN true ELSE (
        SELECT k.blocked_by IS NULL OR p.position < k.blocked_by
            OR (SELECT q.ordering_mode = 2 FROM queuebox.queue q WHERE q.queue_id = k.queue_id) IS NOT TRUE
            OR (SELECT d.state = 4 FROM queuebox.dead d WHERE d.queue_id = k.queue_id AND d.position = k.blocked_by) IS NOT TRUE
        FROM queuebox.ordering_key k
        WHERE k.key_id = r.key_id
    ) END
),
heads AS MATERIALIZED (
    SELECT m.ctid AS tid FROM queuebox.message m
    WHERE m.ctid = ANY (ARRAY(SELECT n.tid FROM successors n))
    FOR UPDATE SKIP LOCKED
),
promoted AS (
    UPDATE queuebox.message m
    SET stage = CASE WHEN m.ready_time > greatest(m.create_time, (SELECT j.now FROM checked j)) THEN 1 ELSE 0 END,
        ready_time = greatest(CASE WHEN m.ready_time > m.create_time THEN m.ready_time END, (SELECT j.now FROM checked j))
    WHERE m.ctid = ANY (ARRAY(SELECT h.tid FROM heads h))
    RETURNING m.queue_id
)
