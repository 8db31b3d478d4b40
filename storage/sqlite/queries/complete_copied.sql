-- Returns the listed ids that complete_copy.sql has copied. Until message_delete.sql runs,
-- they exist in both tables.
-- Indexes: primary keys.
SELECT m.id
FROM {{listed_ids}}
CROSS JOIN message AS m
CROSS JOIN completed AS c
WHERE m.id = j.value AND c.id = m.id
