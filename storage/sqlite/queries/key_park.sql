-- Parks the listed heads of ordering keys. This must run before key_promote.sql, because an
-- ordering key can have only one head.
-- Index: primary key.
UPDATE message SET stage = 2 WHERE id IN (SELECT j.value FROM {{listed_ids}})
