-- Returns the data that explains why a live message cannot be claimed at @now: its stage (ready,
-- delayed or parked), the head of its ordering key and any dead message that blocks the key.
-- Returns no row if the message is not live. Takes no locks. The result may include uncommitted
-- changes.
-- Indexes: primary keys, message_head.
SELECT m.stage, m.state, m.cancel_requested, m.neg_priority, m.ready_time,
    h.id AS head, CASE h.state WHEN 3 THEN 1 ELSE h.state END AS head_state,
    CASE WHEN m.stage = 2 AND q.ordering_mode = 2 THEN (
        SELECT k.blocked_by FROM queuebox.ordering_key AS k WITH (NOLOCK, FORCESEEK, INDEX (ordering_key_key))
        INNER JOIN queuebox.dead AS d WITH (NOLOCK, FORCESEEK, INDEX (dead_id)) ON d.id = k.blocked_by / 2
        WHERE k.key_id = m.key_id AND d.state = 4 AND k.blocked_by < m.id * 2 + 1) END AS blocked_by,
    CAST(CASE WHEN m.stage < 2 AND m.ready_time <= @now AND (m.state = 0 OR (m.state = 1 AND m.lease_end <= @now))
        THEN 1 ELSE 0 END AS bit) AS ready
FROM queuebox.message AS m WITH (NOLOCK)
INNER JOIN queuebox.queue AS q WITH (NOLOCK, FORCESEEK, INDEX (queue_key)) ON q.queue_id = m.queue_id
OUTER APPLY (SELECT TOP (1) o.id, o.state FROM queuebox.message AS o WITH (NOLOCK, FORCESEEK, INDEX (message_head))
    WHERE m.stage = 2 AND o.key_id = m.key_id AND o.key_id IS NOT NULL AND o.stage < 2 ORDER BY o.id) AS h
WHERE m.id = @id AND m.queue_id = @queue_id
