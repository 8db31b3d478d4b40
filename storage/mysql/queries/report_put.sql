-- Creates or replaces a report.
-- Index: primary key.
REPLACE INTO replica_report (id, write_time, body) VALUES (:id, {{now}}, :body)
