-- Deletes the listed dead and cancelled messages.
-- Index: primary key.
DELETE FROM dead WHERE id IN (SELECT j.value FROM {{listed_ids}})
