package sqlite

import (
	"context"
	"database/sql"
	"embed"
	"errors"
	"fmt"
	"io/fs"
	"time"

	"github.com/pressly/goose/v3"

	"github.com/queuebox/queuebox/internal/retry"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

//go:embed migrations/*.sql
var migrationFiles embed.FS

// Processes that open a new file concurrently all try to migrate it. Each migration holds the write
// lock, so only one succeeds; the others retry and find it applied.
const (
	migrateTries = 20
	migratePause = 100 * time.Millisecond
)

// MigrateResult holds the schema versions before and after a migration.
type MigrateResult struct {
	From int64
	To   int64
}

// Migrate creates the file if needed and applies pending migrations. It returns [storage.ErrSchema]
// if the schema is newer than this build or the file is not a QueueBox database.
func Migrate(ctx context.Context, cfg Config) (MigrateResult, error) {
	cfg, err := cfg.withDefaults()
	if err != nil {
		return MigrateResult{}, err
	}
	db, err := sql.Open("sqlite", cfg.dsn(false)+"&_txlock=immediate")
	if err != nil {
		return MigrateResult{}, fmt.Errorf("migrate %s: %w", cfg.Path, classify(err))
	}
	defer func() { _ = db.Close() }()
	db.SetMaxOpenConns(1)
	// The first connection switches a new file to WAL mode. SQLite ignores the busy timeout if
	// another process is doing the same, so retry here.
	policy := retry.Policy{Delay: migratePause, MaxRetries: migrateTries - 1}
	for range policy.Attempts(ctx) {
		if err = checkOwnership(ctx, db); !isBusy(err) {
			break
		}
	}
	if err != nil {
		return MigrateResult{}, fmt.Errorf("migrate %s: %w", cfg.Path, err)
	}
	files, err := fs.Sub(migrationFiles, "migrations")
	if err != nil {
		return MigrateResult{}, fmt.Errorf("read migrations: %w", err)
	}
	var res MigrateResult
	for range policy.Attempts(ctx) {
		if res, err = migrateOnce(ctx, db, files); err == nil {
			return res, nil
		}
		if errors.Is(err, storage.ErrSchema) {
			break
		}
	}
	return res, fmt.Errorf("migrate %s: %w", cfg.Path, classify(err))
}

func migrateOnce(ctx context.Context, db *sql.DB, files fs.FS) (MigrateResult, error) {
	p, err := goose.NewProvider(goose.DialectSQLite3, db, files,
		goose.WithDisableGlobalRegistry(true), goose.WithLogger(goose.NopLogger()))
	if err != nil {
		return MigrateResult{}, fmt.Errorf("read migrations: %w", err)
	}
	have, want, err := p.GetVersions(ctx)
	if err != nil {
		return MigrateResult{}, err
	}
	res := MigrateResult{From: have, To: have}
	if have > want {
		return res, core.CheckSchema(have, want)
	}
	if have == want {
		return res, nil
	}
	if _, err := p.Up(ctx); err != nil {
		return res, err
	}
	res.To = want
	return res, nil
}

// checkOwnership returns ErrSchema unless the file is empty or is a QueueBox database.
func checkOwnership(ctx context.Context, db *sql.DB) error {
	var foreign int
	err := db.QueryRowContext(ctx, `
		SELECT count(*) FROM sqlite_schema
		WHERE type = 'table' AND name NOT LIKE 'sqlite\_%' ESCAPE '\' AND name <> 'goose_db_version'
		  AND NOT EXISTS (SELECT 1 FROM sqlite_schema WHERE name = 'message_sequence')`).Scan(&foreign)
	if notADatabase(err) {
		return fmt.Errorf("%w: the file is not a SQLite database: %w", storage.ErrSchema, err)
	}
	if err != nil {
		return classify(err)
	}
	if foreign > 0 {
		return fmt.Errorf("%w: the database belongs to another program or to an earlier development build; choose a different file", storage.ErrSchema)
	}
	return nil
}

// latestSchema returns the version of the newest embedded migration.
func latestSchema() (int64, error) {
	entries, err := migrationFiles.ReadDir("migrations")
	if err != nil {
		return 0, fmt.Errorf("read migrations: %w", err)
	}
	var latest int64
	for _, e := range entries {
		v, err := goose.NumericComponent(e.Name())
		if err != nil {
			return 0, fmt.Errorf("read migration %s: %w", e.Name(), err)
		}
		latest = max(latest, v)
	}
	return latest, nil
}
