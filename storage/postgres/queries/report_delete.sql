-- Deletes a report.
-- Index: primary key.
DELETE FROM queuebox.replica_report r WHERE r.id = $1::bigint
