-- Deletes the listed completed messages.
-- Index: primary key.
DELETE FROM completed WHERE id IN (SELECT j.value FROM {{listed_ids}})
