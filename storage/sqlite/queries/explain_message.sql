-- Reports what prevents a live message from being claimed at :now: its stage, the head of its
-- ordering key and any dead message that blocks the key. Returns no row if the message is not live.
-- Indexes: primary keys, message_head.
SELECT m.stage, m.state, m.cancel_requested, -m.priority, m.ready_time, h.id, iif(h.state = 3, 1, h.state),
  iif(m.stage = 2 AND q.ordering_mode = 2, (
    SELECT k.blocked_by FROM ordering_key AS k CROSS JOIN dead AS d ON d.id = k.blocked_by >> 1
    WHERE k.key_id = m.key_id AND d.state = 4 AND d.id < m.id), NULL),
  m.stage < 2 AND m.ready_time <= :now AND (m.state = 0 OR m.state = 1 AND m.lease_end <= :now)
FROM message AS m
CROSS JOIN queue AS q ON q.queue_id = m.queue_id
LEFT JOIN message AS h ON m.stage = 2 AND h.key_id = m.key_id AND h.stage < 2
WHERE m.id = :id AND m.queue_id = :queue_id
