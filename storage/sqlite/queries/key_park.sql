-- Parks the listed heads. Must run before key_promote.sql, because a key can have only one head.
-- Index: primary key.
UPDATE message SET stage = 2 WHERE position IN (SELECT value FROM json_each(?1))
