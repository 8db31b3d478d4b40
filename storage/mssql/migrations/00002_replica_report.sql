-- +goose Up

-- One row per replica, with the list of its workers. Row 0 asks the replicas to write their rows.
-- See docs/internals/adr/0015-worker-list.md.
CREATE TABLE queuebox.replica_report (
    id          bigint NOT NULL,
    write_time  datetime2(6) NOT NULL,
    body        varbinary(max) NOT NULL,
    CONSTRAINT replica_report_key PRIMARY KEY CLUSTERED (id) WITH (ALLOW_PAGE_LOCKS = OFF)
);
ALTER TABLE queuebox.replica_report SET (LOCK_ESCALATION = DISABLE);
