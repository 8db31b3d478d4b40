-- Parks the listed heads. Must run before key_promote.sql, because a key can have only one head.
-- Index: primary key.
UPDATE message SET stage = 2 WHERE id IN (SELECT j.value FROM {{listed_ids}})
