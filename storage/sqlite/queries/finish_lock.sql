-- Returns the settlement marks of the listed live messages, with their retry delays in
-- microseconds. Each list row is [message id, queue id].
-- Index: primary key.
SELECT m.id, m.create_time, m.key_id, m.stage < 2, m.state, m.outcome, m.settle_time, 1000 * m.mark_delay,
  coalesce(m.mark_dead_reason, 0)
FROM json_each(:list) AS j
CROSS JOIN message AS m ON m.id = j.value ->> 0 AND m.queue_id = j.value ->> 1
