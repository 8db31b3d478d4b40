-- Returns the create time and API state of each listed message that is live, or finished but
-- still retained.
-- Indexes: primary keys.
SELECT m.id, m.create_time, CASE WHEN m.state <> 3 THEN m.state WHEN m.outcome = 1 THEN 2 WHEN m.outcome = 3 THEN 4 WHEN m.outcome = 5 THEN 5 ELSE 0 END
FROM JSON_TABLE(:list, '$[*]' COLUMNS (queue_id BIGINT PATH '$[0]', id BIGINT PATH '$[1]')) AS j
STRAIGHT_JOIN message AS m ON m.id = j.id AND m.queue_id = j.queue_id
UNION ALL
SELECT m.id, m.create_time, 2
FROM JSON_TABLE(:list, '$[*]' COLUMNS (queue_id BIGINT PATH '$[0]', id BIGINT PATH '$[1]')) AS j
STRAIGHT_JOIN completed AS m ON m.id = j.id AND m.queue_id = j.queue_id
STRAIGHT_JOIN queue AS q ON q.queue_id = m.queue_id
WHERE {{retained_completed}}
UNION ALL
SELECT m.id, m.create_time, m.state
FROM JSON_TABLE(:list, '$[*]' COLUMNS (queue_id BIGINT PATH '$[0]', id BIGINT PATH '$[1]')) AS j
STRAIGHT_JOIN dead AS m ON m.id = j.id AND m.queue_id = j.queue_id
STRAIGHT_JOIN queue AS q ON q.queue_id = m.queue_id
WHERE {{retained_dead}}
