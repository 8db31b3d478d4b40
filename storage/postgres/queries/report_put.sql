-- Creates or replaces a report.
-- Index: primary key.
INSERT INTO queuebox.replica_report (id, write_time, body) VALUES ($1::bigint, clock_timestamp(), $2::bytea)
ON CONFLICT (id) DO UPDATE SET write_time = excluded.write_time, body = excluded.body
