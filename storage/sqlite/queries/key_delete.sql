-- Deletes the listed ordering keys. The caller has checked that they are unused.
-- Index: primary key.
DELETE FROM ordering_key WHERE key_id IN (SELECT j.value FROM {{listed_ids}})
