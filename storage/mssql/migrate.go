package mssql

import (
	"context"
	"database/sql"
	"embed"
	"errors"
	"fmt"
	"io/fs"

	"github.com/pressly/goose/v3"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
	"github.com/queuebox/queuebox/storage/internal/sqlengine"
)

//go:embed migrations/*.sql
var migrationFiles embed.FS

// schemaVersion is the only schema version that this build supports (D7).
const schemaVersion = 1

// versionTable records the migrations that goose has applied.
const versionTable = "queuebox.goose_db_version"

// migrateSession is the SQL that initializes a migration session. It is needed because goose runs
// its statements without the SET options that compile prepends.
const migrateSession = "SET XACT_ABORT ON; SET LOCK_TIMEOUT 30000;"

// Migrate updates the schema of an existing database and returns the old and new versions. Each
// migration is atomic. It is safe to call while replicas or other migrations are running.
func Migrate(ctx context.Context, c Config) (from, to int64, err error) {
	t, err := parseURL(c.URL)
	if err != nil {
		return 0, 0, err
	}
	if from, to, err = migrate(ctx, t); err != nil {
		return 0, 0, wrapError("migrate", err)
	}
	return from, to, nil
}

func migrate(ctx context.Context, t target) (from, to int64, err error) {
	db := t.pool(migrateSession)
	defer func() { err = errors.Join(err, db.Close()) }()
	if _, err := readServerInfo(ctx, db); err != nil {
		return 0, 0, err
	}
	files, err := fs.Sub(t.schema.FS(migrationFiles), "migrations")
	if err != nil {
		return 0, 0, err
	}
	// Lock here instead of using goose's SessionLocker, because goose creates its version table
	// before it takes that lock.
	conn, err := db.Conn(ctx)
	if err != nil {
		return 0, 0, err
	}
	defer func() { _ = conn.Close() }()
	if err := t.lockMigration(ctx, conn); err != nil {
		return 0, 0, err
	}
	defer t.unlockMigration(ctx, conn)
	if from, err = t.prepare(ctx, conn); err != nil {
		return 0, 0, err
	}
	p, err := goose.NewProvider(goose.DialectMSSQL, db, files, goose.WithTableName(t.schema.Rewrite(versionTable)),
		goose.WithLogger(goose.NopLogger()), goose.WithDisableGlobalRegistry(true))
	if err != nil {
		return 0, 0, err
	}
	if _, err := p.Up(ctx); err != nil {
		return 0, 0, err
	}
	return from, schemaVersion, nil
}

// migrationLock names the application lock that serializes Migrate. It is session-scoped because it
// spans several transactions.
func (t target) migrationLock() string { return string(t.schema) + ":migrate" }

// lockMigration acquires migrationLock. It uses repeated short waits, because a waiting session
// occupies a SQL Server worker thread.
func (t target) lockMigration(ctx context.Context, conn *sql.Conn) error {
	for {
		code, err := call(ctx, conn, "sys.sp_getapplock",
			sql.Named("Resource", t.migrationLock()), sql.Named("LockMode", "Exclusive"),
			sql.Named("LockOwner", "Session"), sql.Named("LockTimeout", int32(appLockTimeout.Milliseconds())))
		if err == nil && code < lockBusy {
			err = &lockError{procedure: "sp_getapplock", code: code}
		}
		if err != nil {
			sqlengine.Discard(conn) // the lock may have been granted despite the error
			return fmt.Errorf("acquire migration lock: %w", err)
		}
		if code >= 0 {
			return nil
		}
	}
}

// unlockMigration releases migrationLock. On failure it closes the connection, which would
// otherwise keep the lock while idle in the pool.
func (t target) unlockMigration(ctx context.Context, conn *sql.Conn) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), connectTimeout)
	defer cancel()
	code, err := call(ctx, conn, "sys.sp_releaseapplock", sql.Named("Resource", t.migrationLock()), sql.Named("LockOwner", "Session"))
	if err != nil || code < 0 {
		sqlengine.Discard(conn)
	}
}

// prepare creates the schema if needed and returns its version. It rejects a schema that
// is newer than this build or belongs to another program.
func (t target) prepare(ctx context.Context, conn *sql.Conn) (version int64, err error) {
	var schema, ours, others int
	err = queryRow(ctx, conn, t.schema.Rewrite(`
		SELECT CASE WHEN SCHEMA_ID(N'queuebox') IS NULL THEN 0 ELSE 1 END AS present,
		    COALESCE(SUM(CASE WHEN o.name = N'goose_db_version' THEN 1 ELSE 0 END), 0) AS ours,
		    COALESCE(SUM(CASE WHEN o.name = N'goose_db_version' THEN 0 ELSE 1 END), 0) AS others
		FROM sys.objects AS o
		WHERE o.schema_id = SCHEMA_ID(N'queuebox') AND o.type IN ('U', 'V', 'P', 'FN', 'SN')`), &schema, &ours, &others)
	if err != nil {
		return 0, fmt.Errorf("inspect schema: %w", err)
	}
	switch {
	case schema == 0:
		// CREATE SCHEMA must be the first statement in its batch.
		if _, err := conn.ExecContext(ctx, t.schema.Rewrite("CREATE SCHEMA queuebox")); err != nil {
			return 0, fmt.Errorf("create schema: %w", err)
		}
	case ours > 0:
		if version, err = t.readVersion(ctx, conn); err != nil {
			return 0, fmt.Errorf("read version: %w", err)
		}
		if version > schemaVersion {
			return 0, core.CheckSchema(version, schemaVersion)
		}
	case others > 0:
		return 0, fmt.Errorf("%w: schema %s contains objects from another program; select a different one with schema=NAME in the URL", storage.ErrSchema, t.schema)
	}
	return version, nil
}
