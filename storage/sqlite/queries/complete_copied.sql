-- Returns the ids of the listed messages that this transaction has just copied to the completed
-- table. Only those messages exist in both tables, because their live rows are not yet deleted.
-- Indexes: primary keys.
SELECT m.id
FROM {{listed_ids}}
CROSS JOIN message AS m
CROSS JOIN completed AS c
WHERE m.id = j.value AND c.id = m.id
