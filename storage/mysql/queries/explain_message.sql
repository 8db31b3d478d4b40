-- Returns the data that explains why a live message cannot be claimed at :now: its stage (ready,
-- delayed or parked), the head of its ordering key and any dead message that blocks the key.
-- Returns no row if the message is not live. Takes no locks.
-- Indexes: primary keys, message_head.
SELECT m.stage, m.state, m.cancel_requested, m.neg_priority, m.ready_time,
    h.id AS head, CASE h.state WHEN 3 THEN 1 ELSE h.state END,
    CASE WHEN m.stage = 2 AND q.ordering_mode = 2 THEN (
        SELECT k.blocked_by FROM ordering_key AS k STRAIGHT_JOIN dead AS d ON d.id = k.blocked_by DIV 2
        WHERE k.key_id = m.key_id AND d.state = 4 AND k.blocked_by < m.id * 2 + 1) END,
    m.stage < 2 AND m.ready_time <= :now AND CASE m.state WHEN 0 THEN TRUE WHEN 1 THEN m.lease_end <= :now ELSE FALSE END
FROM message AS m
STRAIGHT_JOIN queue AS q ON q.queue_id = m.queue_id
LEFT JOIN message AS h FORCE INDEX (message_head) ON m.stage = 2 AND h.head_of = m.key_id
WHERE m.id = :id AND m.queue_id = :queue_id
