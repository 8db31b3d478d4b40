-- Returns the stage of each listed message and whether it is unleased.
-- Index: primary key.
SELECT m.id, m.stage, {{unleased}}, {{now}}
FROM {{listed_ids}}
CROSS JOIN message AS m ON m.id = j.value
