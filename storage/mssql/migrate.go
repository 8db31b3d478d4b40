package mssql

import (
	"context"
	"database/sql"
	"embed"
	"errors"
	"fmt"
	"strings"

	"github.com/queuebox/queuebox/storage/internal/schema"
	"github.com/queuebox/queuebox/storage/internal/sqlengine"
	"github.com/queuebox/queuebox/storage/internal/sqlfile"
)

//go:embed migrations/*.sql checks.sql
var schemaFiles embed.FS

// checkSQL returns the named statement of checks.sql.
func checkSQL(name string) string { return sqlfile.Check(schemaFiles, name) }

// loadSchema returns the schema that this build requires.
func loadSchema(name sqlfile.Schema) (*schema.Schema, error) {
	return schema.Load(schemaFiles, schema.Dialect{
		Prefix: string(name) + ".", Rewrite: name.Rewrite,
		Catalog: name.Rewrite(checkSQL("catalog")), Columns: name.Rewrite(checkSQL("columns")), NoLock: "WITH (NOLOCK)",
		Counters: schema.CounterQuery(name.Rewrite(checkSQL("counters"))),
	})
}

// migrateSession holds the SET options for a migration's session. The session needs them
// because migration statements run without the [settings] prefix that other statements have.
const migrateSession = "SET XACT_ABORT ON; SET LOCK_TIMEOUT 500;"

// Migrate updates the schema of an existing database and returns the old and new versions. It
// is safe to call while replicas or other migrations are running.
func Migrate(ctx context.Context, c Config) (from, to int64, err error) {
	t, err := parseURL(c.URL)
	if err != nil {
		return 0, 0, err
	}

	from, to, err = schema.Migrate(ctx, c.Log(),
		func(err error) bool { return hasError(err, errLockTimeout, errDeadlock) },
		func() (schema.Plan, error) { return migrateStep(ctx, t, c) })
	if err != nil {
		return 0, 0, wrapError("migrate", err)
	}
	return from, to, nil
}

func migrateStep(ctx context.Context, t target, c Config) (p schema.Plan, err error) {
	db := t.pool(migrateSession)
	defer func() { err = errors.Join(err, db.Close()) }()
	if _, err := readServerInfo(ctx, db); err != nil {
		return p, err
	}

	conn, err := db.Conn(ctx)
	if err != nil {
		return p, err
	}
	defer func() { _ = conn.Close() }()
	if err := t.lockMigration(ctx, conn); err != nil {
		return p, err
	}
	defer t.unlockMigration(ctx, conn)

	p, err = t.planMigration(ctx, conn)
	if err != nil {
		return p, err
	}
	if err := p.CheckAdoption(ctx, c.Adopt, c.Log()); err != nil {
		return p, err
	}

	for _, step := range p.Steps() {
		if err := step.RunInTransaction(ctx, conn, c.OnRestore); err != nil {
			return p, err
		}
	}
	return p, nil
}

// MigrationSQL returns the statements that Migrate would run, as a script for sqlcmd. It changes
// nothing. The script is empty if the schema is up to date.
func MigrationSQL(ctx context.Context, c Config) (string, error) {
	t, err := parseURL(c.URL)
	if err != nil {
		return "", err
	}

	db := t.pool("")
	defer func() { _ = db.Close() }()
	if _, err := readServerInfo(ctx, db); err != nil {
		return "", wrapError("migrate", err)
	}

	p, err := t.planMigration(ctx, db)
	if err != nil {
		return "", wrapError("migrate", err)
	}

	var script strings.Builder
	for _, step := range p.Steps() {
		// Filtered indexes need QUOTED_IDENTIFIER, which sqlcmd turns off by default.
		script.WriteString(step.Script("SET QUOTED_IDENTIFIER ON; "+migrateSession+"\nBEGIN TRANSACTION;\nGO", ";\nGO", "COMMIT;\nGO"))
	}
	return script.String(), nil
}

// migrationLock returns the name of the application lock that serializes Migrate. The lock belongs
// to the session rather than to a transaction, because Migrate must already hold it while it plans
// the migration, before the transaction begins.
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

// planMigration returns the statements that bring the schema up to date. It returns an error if the
// schema is too new for this build or was not created by its migrations.
func (t target) planMigration(ctx context.Context, conn sqlengine.Querier) (p schema.Plan, err error) {
	var present int
	err = queryRow(ctx, conn, t.schema.Rewrite("SELECT CASE WHEN SCHEMA_ID(N'queuebox') IS NULL THEN 0 ELSE 1 END AS present"), &present)
	if err != nil {
		return p, fmt.Errorf("inspect schema: %w", err)
	}

	expected, err := loadSchema(t.schema)
	if err != nil {
		return p, err
	}
	state, err := expected.Inspect(ctx, t.textQuery(conn))
	if err != nil {
		return p, err
	}

	p, err = expected.Plan(ctx, t.textQuery(conn), state)
	if present == 0 {
		p.Prepend(t.schema.Rewrite("CREATE SCHEMA queuebox"))
	}
	return p, err
}
