-- Returns the listed messages that have an ordering key, and whether each is the head. The unary
-- plus stops the planner from using message_key.
-- Index: primary key.
SELECT m.key_id, m.id, m.stage < 2
FROM {{listed_ids}}
CROSS JOIN message AS m
WHERE m.id = j.value AND +m.key_id IS NOT NULL
