-- Returns the positions in ?1 that complete_copy.sql has copied. Until complete_delete.sql runs,
-- they exist in both tables.
-- Indexes: primary keys.
SELECT m.position
FROM json_each(?1) AS j
CROSS JOIN message AS m
CROSS JOIN completed AS c
WHERE m.position = j.value AND c.position = m.position
