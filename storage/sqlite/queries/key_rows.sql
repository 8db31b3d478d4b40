-- Returns the messages in ?1 that have an ordering key, and whether each is the head. The unary
-- plus stops the planner from using message_key.
-- Index: primary key.
SELECT m.key_id, m.position, m.stage < 2
FROM json_each(?1) AS j
CROSS JOIN message AS m
WHERE m.position = j.value AND +m.key_id IS NOT NULL
