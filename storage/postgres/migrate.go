package postgres

import (
	"context"
	"database/sql"
	"embed"
	"fmt"
	"io/fs"
	"log/slog"

	"github.com/jackc/pgx/v5/stdlib"
	"github.com/pressly/goose/v3"
)

//go:embed migrations/*.sql
var migrationFiles embed.FS

// schemaVersion is the only schema version that this build supports (D7).
const schemaVersion = 1

// versionTable records the migrations that goose has applied.
const versionTable = "queuebox.goose_db_version"

// migrateLock takes the advisory lock that serializes migrations.
const migrateLock = "SELECT pg_advisory_xact_lock(7420742074207420)"

// Migrate updates the schema and returns the old and new schema versions. It is safe to call while
// replicas or other migrations are running.
func Migrate(ctx context.Context, c Config) (from, to int64, err error) {
	t, err := parseURL(c.URL)
	if err != nil {
		return 0, 0, err
	}
	from, to, err = migrate(ctx, t)
	if err != nil {
		return 0, 0, classify("migrate", err, false)
	}
	return from, to, nil
}

func loggerOf(c Config) *slog.Logger {
	if c.Logger == nil {
		return slog.New(slog.DiscardHandler)
	}
	return c.Logger
}

func migrate(ctx context.Context, t target) (from, to int64, err error) {
	cfg := t.connConfig()
	// goose requires database/sql.
	db := stdlib.OpenDB(*cfg)
	defer func() { _ = db.Close() }()

	// Hold the migration lock in a separate transaction, because session locks do not work behind a
	// transaction-mode pooler.
	lock, err := db.BeginTx(ctx, &sql.TxOptions{Isolation: sql.LevelReadCommitted})
	if err != nil {
		return 0, 0, err
	}
	defer func() { _ = lock.Rollback() }()
	if _, err := lock.ExecContext(ctx, t.schema.Rewrite(migrateLock)); err != nil {
		return 0, 0, fmt.Errorf("acquire migration lock: %w", err)
	}
	var exists bool
	if err := db.QueryRowContext(ctx, t.schema.Rewrite("SELECT to_regnamespace('queuebox') IS NOT NULL")).Scan(&exists); err != nil {
		return 0, 0, err
	}
	if !exists {
		// IF NOT EXISTS would require the CREATE privilege even if the schema exists.
		if _, err := db.ExecContext(ctx, t.schema.Rewrite("CREATE SCHEMA queuebox")); err != nil {
			return 0, 0, fmt.Errorf("create schema: %w", err)
		}
	}
	files, err := fs.Sub(t.schema.FS(migrationFiles), "migrations")
	if err != nil {
		return 0, 0, err
	}
	p, err := goose.NewProvider(goose.DialectPostgres, db, files,
		goose.WithTableName(t.schema.Rewrite(versionTable)), goose.WithLogger(goose.NopLogger()), goose.WithDisableGlobalRegistry(true))
	if err != nil {
		return 0, 0, err
	}
	from, err = p.GetDBVersion(ctx)
	if err != nil {
		return 0, 0, fmt.Errorf("read version: %w", err)
	}
	if _, err := p.Up(ctx); err != nil {
		return 0, 0, err
	}
	to, err = p.GetDBVersion(ctx)
	if err != nil {
		return 0, 0, fmt.Errorf("read version: %w", err)
	}
	return from, to, lock.Commit()
}
