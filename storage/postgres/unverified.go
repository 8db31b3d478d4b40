package postgres

import (
	"context"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/queuebox/queuebox/storage/internal/core"
	"github.com/queuebox/queuebox/storage/internal/doctor"
)

// refuseUnverifiedEngine refuses CockroachDB and YugabyteDB. It reads the parameters that the
// server reports at login, because these engines may reject the store's first statement with an
// error that does not name the cause.
//
// CockroachDB reports crdb_version: https://github.com/cockroachdb/cockroach/pull/14145.
// YugabyteDB reports a server_version such as 11.2-YB-2.2.0.0-b0:
// https://github.com/yugabyte/yugabyte-db/issues/5154.
func refuseUnverifiedEngine(_ context.Context, conn *pgconn.PgConn) error {
	switch {
	case conn.ParameterStatus("crdb_version") != "":
		return &core.UnverifiedEngineError{Engine: "CockroachDB", Supported: "PostgreSQL"}
	case strings.Contains(conn.ParameterStatus("server_version"), "-YB-"):
		return &core.UnverifiedEngineError{Engine: "YugabyteDB", Supported: "PostgreSQL"}
	}
	return nil
}

// checkCitus adds a fault for each of the store's tables that the Citus extension manages.
// Having Citus installed is not a fault in itself, because tables that it does not manage behave as
// usual.
//
// Citus lists the tables that it manages in pg_catalog.pg_dist_partition, which every role can read:
// https://docs.citusdata.com/en/v13.0/develop/api_metadata.html.
func (s *Store) checkCitus(ctx context.Context, faults *doctor.Startup) error {
	installed, err := s.query(ctx, "SELECT 1 WHERE to_regclass('pg_catalog.pg_dist_partition') IS NOT NULL")
	if err != nil {
		return err
	}
	if len(installed) == 0 {
		return nil
	}

	tables, err := s.query(ctx, `SELECT c.relname FROM pg_catalog.pg_dist_partition p JOIN pg_class c ON c.oid = p.logicalrelid
		WHERE c.relnamespace = to_regnamespace('queuebox') ORDER BY 1`)
	for _, row := range tables {
		faults.Add(doctor.Settings, "Citus distributes the table "+row[0]+", and QueueBox's locking and lease checks are unverified on such a table",
			"make it a local table with undistribute_table, and see docs/guides/scaling.md", "")
	}
	return err
}
