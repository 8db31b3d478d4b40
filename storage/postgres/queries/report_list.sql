-- Lists the reports up to the given id, with the database time.
-- Index: primary key.
SELECT r.id, r.body, r.write_time, clock_timestamp() FROM queuebox.replica_report r WHERE r.id <= $1::bigint ORDER BY r.id
