package mysql

import (
	"context"
	"crypto/sha256"
	"database/sql"
	"embed"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"strings"

	"github.com/pressly/goose/v3"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

//go:embed migrations/*.sql
var migrationFiles embed.FS

// schemaVersion is the only schema version that this build supports (D7).
const schemaVersion = 1

// versionTable records applied migrations. Its name distinguishes a QueueBox database from that of
// another program using goose.
const versionTable = "queuebox_version"

// Migrate creates the database if needed, updates its schema and returns the old and new versions.
// It is safe to call while replicas or other migrations are running. DDL is not transactional, so
// an interrupted migration is rerun from the start.
func Migrate(ctx context.Context, c Config) (from, to int64, err error) {
	t, err := parseURL(c.URL)
	if err != nil {
		return 0, 0, err
	}
	if from, to, err = migrate(ctx, t, c.procedureClock()); err != nil {
		return 0, 0, wrapError("migrate", err)
	}
	return from, to, nil
}

func migrate(ctx context.Context, t target, clock string) (from, to int64, err error) {
	if err := createDatabase(ctx, t); err != nil {
		return 0, 0, err
	}
	db, err := t.pool(0)
	if err != nil {
		return 0, 0, err
	}
	defer func() { _ = db.Close() }()
	// The migration lock belongs to this connection, so the server releases it if the process dies.
	lock, err := db.Conn(ctx)
	if err != nil {
		return 0, 0, err
	}
	defer func() { _ = lock.Close() }()
	if err := lockMigration(ctx, lock, t.config.DBName); err != nil {
		return 0, 0, err
	}
	if err := rejectForeignTables(ctx, lock); err != nil {
		return 0, 0, err
	}
	if err := repairVersionTable(ctx, lock); err != nil {
		return 0, 0, err
	}
	found, err := readServerInfo(ctx, lock)
	if err != nil {
		return 0, 0, err
	}
	if err := found.checkVersion(); err != nil {
		return 0, 0, err
	}
	files, err := fs.Sub(migrationFiles, "migrations")
	if err != nil {
		return 0, 0, err
	}
	p, err := goose.NewProvider(goose.DialectMySQL, db, migrationFS{files, found.collation(), clock},
		goose.WithTableName(versionTable), goose.WithLogger(goose.NopLogger()), goose.WithDisableGlobalRegistry(true))
	if err != nil {
		return 0, 0, err
	}
	if from, err = p.GetDBVersion(ctx); err != nil {
		// If goose cannot insert version 0, it reports only that the version table is empty. Repeat
		// the insert to get the underlying error.
		if cause := repairVersionTable(ctx, lock); cause != nil {
			err = cause
		}
		return 0, 0, fmt.Errorf("read version: %w", err)
	}
	if from > schemaVersion {
		return 0, 0, core.CheckSchema(from, schemaVersion)
	}
	if _, err := p.Up(ctx); err != nil {
		return 0, 0, err
	}
	if to, err = p.GetDBVersion(ctx); err != nil {
		return 0, 0, fmt.Errorf("read version: %w", err)
	}
	return from, to, nil
}

// createDatabase creates the URL's database if it is missing. It checks first, because CREATE
// DATABASE IF NOT EXISTS requires the CREATE privilege even if the database exists.
func createDatabase(ctx context.Context, t target) error {
	db, err := t.pool(0)
	if err != nil {
		return err
	}
	defer func() { _ = db.Close() }()
	err = db.PingContext(ctx)
	if errorNumber(err) != errUnknownDatabase {
		return err
	}
	without := t
	without.config = t.config.Clone()
	without.config.DBName = ""
	server, err := without.pool(0)
	if err != nil {
		return err
	}
	defer func() { _ = server.Close() }()
	if _, err := server.ExecContext(ctx, "CREATE DATABASE IF NOT EXISTS `"+t.config.DBName+"` DEFAULT CHARACTER SET utf8mb4"); err != nil {
		return fmt.Errorf("create database: %w", err)
	}
	return nil
}

// lockMigration waits for the database's migration lock. Lock names are server-wide and limited to
// 64 characters, so the name contains a hash of the database name.
func lockMigration(ctx context.Context, conn *sql.Conn, database string) error {
	sum := sha256.Sum256([]byte(database))
	name := "queuebox-migrate-" + hex.EncodeToString(sum[:16])
	// Raise the idle timeout, because this connection stays idle for the whole migration.
	if _, err := conn.ExecContext(ctx, "SET SESSION wait_timeout = 28800"); err != nil {
		return err
	}
	for {
		var got sql.NullInt64
		if err := queryRow(ctx, conn, "SELECT GET_LOCK(?, 2)", []any{name}, &got); err != nil {
			return fmt.Errorf("acquire migration lock: %w", err)
		}
		if got.Int64 == 1 {
			return nil
		}
	}
}

// rejectForeignTables returns an error if the database contains another program's tables.
func rejectForeignTables(ctx context.Context, conn *sql.Conn) error {
	var tables, ours int
	err := queryRow(ctx, conn, `SELECT COUNT(*), COALESCE(SUM(table_name = '`+versionTable+`'), 0)
		FROM information_schema.tables WHERE table_schema = DATABASE()`, nil, &tables, &ours)
	if err != nil {
		return err
	}
	if tables > 0 && ours == 0 {
		return &core.AdvisedError{
			Err:  fmt.Errorf("%w: the database contains tables from another program", storage.ErrSchema),
			Text: "QueueBox needs a dedicated database; name an empty or new one in the URL",
		}
	}
	return nil
}

// repairVersionTable inserts version 0 if the version table is empty. A migration killed just after
// creating the table leaves it in that state, which goose rejects. The caller must hold the
// migration lock.
func repairVersionTable(ctx context.Context, conn *sql.Conn) error {
	rows := 0
	err := queryRow(ctx, conn, "SELECT COUNT(*) FROM "+versionTable, nil, &rows)
	if errorNumber(err) == errNoSuchTable {
		return nil
	}
	if err != nil || rows > 0 {
		return err
	}
	_, err = conn.ExecContext(ctx, "INSERT INTO "+versionTable+" (version_id, is_applied) VALUES (0, TRUE)")
	return err
}

// migrationFS substitutes the collation and clock expression into the migration files.
type migrationFS struct {
	fs.FS
	collation, clock string
}

// Open implements fs.FS.
func (l migrationFS) Open(name string) (fs.File, error) {
	f, err := l.FS.Open(name)
	if err != nil || !strings.HasSuffix(name, ".sql") {
		return f, err
	}
	raw, err := fs.ReadFile(l.FS, name)
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	text := strings.NewReplacer("{{bytes}}", l.collation, "{{utc}}", l.clock).Replace(string(raw))
	return &migration{File: f, text: strings.NewReader(text)}, nil
}

type migration struct {
	fs.File
	text *strings.Reader
}

// Read implements fs.File.
func (m *migration) Read(p []byte) (int, error) { return m.text.Read(p) }
