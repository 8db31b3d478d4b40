-- Returns the listed messages that are the heads of their ordering keys. The unary plus stops the
-- planner from using an index on key_id.
-- Index: primary key.
SELECT m.id, m.key_id
FROM {{listed_ids}}
CROSS JOIN message AS m ON m.id = j.value
WHERE +m.key_id IS NOT NULL AND m.stage < 2
