-- Returns up to ?1 settlement marks (E12). The state is NULL if the message no longer exists.
-- Index: primary key.
SELECT k.id, k.queue_id, k.position, m.state, m.outcome, m.mark_action, coalesce(m.mark_dead_reason, 0), m.settle_time,
       m.settle_time + m.mark_delay, m.token
FROM marked AS k LEFT JOIN message AS m ON m.position = k.position AND m.queue_id = k.queue_id
ORDER BY k.id
LIMIT ?1
