-- +goose Up

-- One row per replica, with the list of its workers. Row 0 asks the replicas to write their rows.
-- See docs/internals/adr/0015-worker-list.md.
CREATE TABLE queuebox.replica_report (
    id          bigint PRIMARY KEY,
    write_time  timestamptz NOT NULL,
    body        bytea NOT NULL
);
