-- Deletes an incoming row after it has been ingested or found to be a duplicate.
-- Index: primary key.
DELETE FROM incoming WHERE id = ?1
