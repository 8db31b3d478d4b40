-- Returns the listed messages that are live.
-- Index: primary key.
SELECT m.id
FROM {{listed_ids}}
CROSS JOIN message AS m ON m.id = j.value
