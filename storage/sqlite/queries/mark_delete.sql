-- Deletes settlement marks that have been applied.
-- Index: primary key.
DELETE FROM marked WHERE seq IN (SELECT j.value FROM {{listed_ids}})
