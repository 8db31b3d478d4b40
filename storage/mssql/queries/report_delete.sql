-- Deletes a report.
-- Index: primary key.
DELETE FROM queuebox.replica_report WHERE id = @id;
SELECT @@ROWCOUNT AS changed;
