-- Deletes a report.
-- Index: primary key.
DELETE FROM replica_report WHERE id = :id
