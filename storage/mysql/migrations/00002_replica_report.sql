-- +goose Up

-- One row per replica, with the list of its workers. Row 0 asks the replicas to write their rows.
-- See docs/internals/adr/0015-worker-list.md.
CREATE TABLE IF NOT EXISTS replica_report (
    id          BIGINT NOT NULL PRIMARY KEY,
    write_time  DATETIME(6) NOT NULL,
    body        MEDIUMBLOB NOT NULL
) ENGINE=InnoDB ROW_FORMAT=DYNAMIC DEFAULT CHARSET=utf8mb4 COLLATE={{bytes}};
