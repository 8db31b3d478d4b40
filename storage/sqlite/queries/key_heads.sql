-- Reads the current and prospective heads of ordering keys before a promotion. Returns each listed
-- message's stage, whether it is unleased, and the database time.
-- Index: primary key.
SELECT m.id, m.stage, {{unleased}}, {{now}}
FROM {{listed_ids}}
CROSS JOIN message AS m ON m.id = j.value
