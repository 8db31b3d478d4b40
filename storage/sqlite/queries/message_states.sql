-- Returns the create time and API state of each listed message that is live or within retention. Each
-- row of :list is [queue id, message id].
-- Indexes: primary keys.
SELECT m.id, m.create_time, {{visible_state}}
FROM json_each(:list) AS j
CROSS JOIN message AS m ON m.id = j.value ->> 1 AND m.queue_id = j.value ->> 0
UNION ALL
SELECT m.id, m.create_time, 2
FROM json_each(:list) AS j
CROSS JOIN completed AS m ON m.id = j.value ->> 1 AND m.queue_id = j.value ->> 0
CROSS JOIN queue AS q ON q.queue_id = m.queue_id
WHERE {{retained_completed}}
UNION ALL
SELECT m.id, m.create_time, m.state
FROM json_each(:list) AS j
CROSS JOIN dead AS m ON m.id = j.value ->> 1 AND m.queue_id = j.value ->> 0
CROSS JOIN queue AS q ON q.queue_id = m.queue_id
WHERE {{retained_dead}}
