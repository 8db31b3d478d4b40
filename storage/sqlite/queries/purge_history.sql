-- Deletes the settlement history of purged messages.
-- Index: primary key.
DELETE FROM settlement WHERE id IN (SELECT j.value FROM {{listed_ids}})
