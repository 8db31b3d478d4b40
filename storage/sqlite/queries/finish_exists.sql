-- Returns the ids of the listed messages that are still in the message table.
-- Index: primary key.
SELECT m.id
FROM {{listed_ids}}
CROSS JOIN message AS m ON m.id = j.value
