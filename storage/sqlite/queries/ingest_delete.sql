-- Deletes incoming rows that have been ingested or found to be duplicates.
-- Index: primary key.
DELETE FROM incoming WHERE id IN (SELECT j.value FROM {{listed_ids}})
