-- Creates or replaces a report.
-- Index: primary key.
-- HOLDLOCK prevents a concurrent insert until the transaction ends.
DELETE FROM queuebox.replica_report WITH (UPDLOCK, HOLDLOCK, ROWLOCK) WHERE id = @id;
INSERT INTO queuebox.replica_report (id, write_time, body) VALUES (@id, {{now}}, @body);
SELECT @@ROWCOUNT AS changed;
