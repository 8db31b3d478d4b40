-- Deletes the listed live messages.
-- Index: primary key.
DELETE FROM message WHERE id IN (SELECT j.value FROM {{listed_ids}})
