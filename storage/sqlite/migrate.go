package sqlite

import (
	"context"
	"database/sql"
	"embed"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"
	"time"

	"github.com/queuebox/queuebox/internal/retry"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
	"github.com/queuebox/queuebox/storage/internal/schema"
	"github.com/queuebox/queuebox/storage/internal/sqlfile"
	"github.com/queuebox/queuebox/storage/internal/sqlrows"
)

//go:embed migrations/*.sql checks.sql
var schemaFiles embed.FS

// checkSQL returns the named statement of checks.sql.
func checkSQL(name string) string { return sqlfile.Check(schemaFiles, name) }

// loadSchema returns the schema that this build requires.
func loadSchema(cfg Config) (*schema.Schema, error) {
	clock := cfg.ClockExpr
	if clock == clockExpr {
		clock = clientClockExpr
	}
	return schema.Load(schemaFiles, schema.Dialect{
		Catalog: checkSQL("catalog"), Columns: checkSQL("columns"),
		Counters: schema.CounterQuery(checkSQL("counters")),
		Rewrite:  strings.NewReplacer("{{now}}", clock).Replace,
	})
}

// Limits for retrying a migration that finds the database locked. Processes that open a new file
// concurrently all try to migrate it. The first to take the write lock applies the migration, and
// the others then find it applied.
const (
	migrateTries = 20
	migratePause = 100 * time.Millisecond
)

// MigrateResult holds the schema versions before and after a migration.
type MigrateResult struct {
	From int64
	To   int64
}

// Migrate creates the file if needed, with mode 0600, and applies pending migrations. The file may
// hold another program's tables. Of that program's settings, Migrate changes only the journal mode,
// to WAL.
//
// It returns [storage.ErrSchema], and changes nothing, if the schema is too new for this build, the
// file is not a SQLite database, or the other program uses a name that QueueBox needs.
func Migrate(ctx context.Context, cfg Config) (MigrateResult, error) {
	cfg, err := cfg.withDefaults()
	if err != nil {
		return MigrateResult{}, err
	}
	cfg.Share = true
	return migrate(ctx, cfg)
}

func migrate(ctx context.Context, cfg Config) (MigrateResult, error) {
	// SQLite would create the file with mode 0644. It gives the -wal and -shm files the mode of the
	// database. Never open an existing file here: closing it would release SQLite's locks.
	if _, err := os.Stat(cfg.Path); errors.Is(err, fs.ErrNotExist) {
		if f, err := os.OpenFile(cfg.Path, os.O_WRONLY|os.O_CREATE, 0o600); err == nil { // SQLite reports a failure
			_ = f.Close()
		}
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
	var p schema.Plan
	for range policy.Attempts(ctx) {
		// The first use of db switches the file to WAL mode, so refuse an unusable file before that.
		_, err = previewMigration(ctx, cfg)
		if err == nil {
			p, err = migrateOnce(ctx, db, cfg)
		}
		if !isBusy(err) {
			break
		}
	}

	if err == nil && p.Upgrades() {
		_, err = migrateOnce(ctx, db, cfg)
	}
	if err != nil {
		return MigrateResult{}, fmt.Errorf("migrate %s: %w", cfg.Path, classify(err))
	}

	return MigrateResult{From: p.From, To: p.To}, nil
}

// migrateOnce plans and applies the pending migrations. It takes the write lock only if the plan
// has statements to run.
func migrateOnce(ctx context.Context, db *sql.DB, cfg Config) (schema.Plan, error) {
	p, err := planMigration(ctx, db, cfg)
	if err != nil || len(p.Statements) == 0 {
		return p, err
	}
	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		return p, err
	}
	defer func() { _ = tx.Rollback() }()
	// Another process may have migrated the file before this one got the lock.
	if p, err = planMigration(ctx, tx, cfg); err != nil {
		return p, err
	}
	if err := p.CheckAdoption(ctx, cfg.Adopt, cfg.Logger); err != nil {
		return p, err
	}
	return p, p.Run(ctx, tx, cfg.OnRestore)
}

// MigrationSQL returns the statements that Migrate would run, as a script for sqlite3. It changes
// nothing. The script is empty if the schema is up to date.
func MigrationSQL(ctx context.Context, cfg Config) (string, error) {
	cfg, err := cfg.withDefaults()
	if err != nil {
		return "", err
	}
	cfg.Share = true
	header := "PRAGMA journal_mode = WAL;\nBEGIN IMMEDIATE;"
	if fileSize(cfg.Path) == 0 { // an existing file keeps its setting
		header = "PRAGMA auto_vacuum = INCREMENTAL;\n" + header
	}
	p, err := previewMigration(ctx, cfg)
	return p.Script(header, ";", "COMMIT;"), err
}

// previewMigration plans a migration on a connection that cannot change the file.
func previewMigration(ctx context.Context, cfg Config) (schema.Plan, error) {
	dsn := cfg.inspectDSN()
	if _, err := os.Stat(cfg.Path); errors.Is(err, fs.ErrNotExist) {
		dsn = ":memory:" // plan for an empty database without creating the file
	}
	db, err := sql.Open("sqlite", dsn)
	if err != nil {
		return schema.Plan{}, err
	}
	defer func() { _ = db.Close() }()
	return planMigration(ctx, db, cfg)
}

func planMigration(ctx context.Context, db sqlrows.Querier, cfg Config) (schema.Plan, error) {
	q := sqlrows.Query(db, classify)
	if err := checkFormat(ctx, q); err != nil {
		return schema.Plan{}, err
	}
	expected, err := loadSchema(cfg)
	if err != nil {
		return schema.Plan{}, err
	}
	found, err := readContents(ctx, q, expected)
	if err != nil {
		return schema.Plan{}, err
	}
	var state schema.State
	if found.installed {
		state, err = expected.Inspect(ctx, q)
	} else {
		err = found.check(cfg.Share)
	}
	if err != nil {
		return schema.Plan{}, err
	}
	return expected.Plan(ctx, q, state)
}

// checkFormat returns ErrSchema unless the file is empty or is a SQLite database in UTF-8.
// With another encoding, SQLite would convert the bytes that statements cast between TEXT and BLOB.
func checkFormat(ctx context.Context, q core.Query) error {
	utf16, err := q.Int(ctx, "SELECT count(*) FROM pragma_encoding WHERE encoding <> 'UTF-8'")
	if notADatabase(err) {
		return fmt.Errorf("%w: the file is not a SQLite database", storage.ErrSchema)
	}
	if utf16 > 0 {
		return fmt.Errorf("%w: the database's encoding is UTF-16; use a new file", storage.ErrSchema)
	}
	return err
}
