-- +goose Up

-- One row per replica, with the list of its workers. Row 0 asks the replicas to write their rows.
-- See docs/internals/adr/0015-worker-list.md.
CREATE TABLE replica_report (
    id         INTEGER PRIMARY KEY,
    write_time INTEGER NOT NULL,
    body       BLOB    NOT NULL
) STRICT;
