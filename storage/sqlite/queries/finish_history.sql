-- Copies the settlement marks of the listed messages to the settlement history (S5).
-- Index: primary key.
INSERT INTO settlement (id, token, queue_id, ready_time, action, outcome, dead_reason, settle_time)
SELECT m.id, m.token, m.queue_id, m.settle_time + m.mark_delay, m.mark_action, m.outcome, coalesce(m.mark_dead_reason, 0), m.settle_time
FROM {{listed_ids}}
CROSS JOIN message AS m ON m.id = j.value
WHERE m.state = 3
