package mysql

import (
	"cmp"
	"context"
	"crypto/sha256"
	"database/sql"
	"embed"
	"encoding/hex"
	"fmt"
	"regexp"
	"strings"

	"github.com/queuebox/queuebox/storage/internal/schema"
	"github.com/queuebox/queuebox/storage/internal/sqlfile"
	"github.com/queuebox/queuebox/storage/internal/sqlrows"
)

//go:embed migrations/*.sql checks.sql
var schemaFiles embed.FS

// checkSQL returns the named statement of checks.sql.
func checkSQL(name string) string { return sqlfile.Check(schemaFiles, name) }

// Migrate creates the database if needed, updates its schema and returns the old and new versions.
// It is safe to call while replicas or other migrations are running. If it is interrupted, the next
// call resumes the migration.
func Migrate(ctx context.Context, c Config) (from, to int64, err error) {
	t, err := parseURL(c.URL)
	if err != nil {
		return 0, 0, err
	}
	from, to, err = schema.Migrate(ctx, c.Log(),
		func(err error) bool { return errorNumber(err) == errLockWaitTimeout || errorNumber(err) == errDeadlock },
		func() (schema.Plan, error) { return migrateStep(ctx, t, c) })
	if err != nil {
		return 0, 0, wrapError("migrate", err)
	}
	return from, to, nil
}

func migrateStep(ctx context.Context, t target, c Config) (p schema.Plan, err error) {
	if err := createDatabase(ctx, t); err != nil {
		return p, err
	}

	db, err := t.pool(0)
	if err != nil {
		return p, err
	}
	defer func() { _ = db.Close() }()

	// The migration lock belongs to this connection, so the server releases it if the process dies.
	lock, err := db.Conn(ctx)
	if err != nil {
		return p, err
	}
	defer func() { _ = lock.Close() }()
	if err := lockMigration(ctx, lock, t.config.DBName); err != nil {
		return p, err
	}

	p, err = planMigration(ctx, lock, c, true)
	if err != nil {
		return p, err
	}
	if err := p.CheckAdoption(ctx, c.Adopt, c.Log()); err != nil {
		return p, err
	}

	// While a schema change waits for a table lock, the replicas' statements on that table wait behind
	// it. Those statements time out after two seconds, so limit the schema change's wait to one
	// second.
	p.Prepend("SET lock_wait_timeout = 1")
	return p, p.Run(ctx, lock, c.OnRestore)
}

// MigrationSQL returns the statements that Migrate would run, as a script for the mysql or mariadb
// client. It changes nothing. The script is empty if the schema is up to date.
func MigrationSQL(ctx context.Context, c Config) (string, error) {
	t, err := parseURL(c.URL)
	if err != nil {
		return "", err
	}
	db, exists, err := connectForMigration(ctx, t)
	if err != nil {
		return "", wrapError("migrate", err)
	}
	defer func() { _ = db.Close() }()
	conn, err := db.Conn(ctx)
	if err != nil {
		return "", wrapError("migrate", err)
	}
	defer func() { _ = conn.Close() }()
	p, err := planMigration(ctx, conn, c, exists)
	if err != nil {
		return "", wrapError("migrate", err)
	}
	// Start the script with the session settings, because a stored procedure keeps the SQL mode and
	// character set of the session that created it. An operator may pause between statements.
	header := sessionSettings + ";\nSET wait_timeout = DEFAULT;\n"
	if !exists {
		header += t.createDatabaseSQL() + ";\n"
	}
	return p.Script(header+"USE `"+t.config.DBName+"`;\nDELIMITER ;;", ";;", "DELIMITER ;"), nil
}

// planMigration plans the migration of conn's database, or of an empty one if exists is false.
func planMigration(ctx context.Context, conn *sql.Conn, c Config, exists bool) (schema.Plan, error) {
	found, err := readServerInfo(ctx, conn)
	if err != nil {
		return schema.Plan{}, err
	}
	faults := found.checkVersion()
	if err := faults.Err(false); err != nil {
		return schema.Plan{}, err
	}
	expected, err := loadSchema(found, c)
	if err != nil {
		return schema.Plan{}, err
	}
	var state schema.State
	if exists {
		if state, err = expected.Inspect(ctx, sqlrows.Query(conn, checkError)); err != nil {
			return schema.Plan{}, err
		}
	}
	return expected.Plan(ctx, sqlrows.Query(conn, checkError), state)
}

// dropAndCreate matches the start of the two statements with which a migration defines a procedure.
var dropAndCreate = regexp.MustCompile(`DROP PROCEDURE IF EXISTS \w+;\s+(-- \+goose StatementBegin\s+)CREATE PROCEDURE`)

// loadSchema returns the schema that this build requires.
func loadSchema(server serverInfo, c Config) (*schema.Schema, error) {
	catalog := checkSQL("catalog")
	if server.proceduresHidden {
		catalog += " UNION ALL SELECT 'hidden procedure'"
	}
	placeholders := strings.NewReplacer("{{bytes}}", server.collation(), "{{utc}}", cmp.Or(c.TestProcedureClock, procedureClockExpr))
	return schema.Load(schemaFiles, schema.Dialect{
		Catalog: catalog, Columns: checkSQL("columns"),
		Counters: checkCounters,
		Rewrite: func(text string) string {
			if server.mariadb {
				// Unlike MySQL, MariaDB can replace a procedure without failing concurrent calls.
				text = dropAndCreate.ReplaceAllString(text, "${1}CREATE OR REPLACE PROCEDURE")
			}
			return placeholders.Replace(text)
		},
	})
}

// connectForMigration connects to the URL's database, or to its server if that database does not
// exist.
func connectForMigration(ctx context.Context, t target) (db *sql.DB, exists bool, err error) {
	if db, err = t.pool(0); err != nil {
		return nil, false, err
	}
	if err = db.PingContext(ctx); err == nil {
		return db, true, nil
	}
	_ = db.Close()
	if errorNumber(err) != errUnknownDatabase {
		return nil, false, err
	}
	t.config = t.config.Clone()
	t.config.DBName = ""
	db, err = t.pool(0)
	return db, false, err
}

// createDatabase creates the URL's database if it is missing. It checks first, because CREATE
// DATABASE IF NOT EXISTS requires the CREATE privilege even if the database exists.
func createDatabase(ctx context.Context, t target) error {
	db, exists, err := connectForMigration(ctx, t)
	if err != nil {
		return err
	}
	defer func() { _ = db.Close() }()
	if !exists {
		_, err = db.ExecContext(ctx, t.createDatabaseSQL())
	}
	return err
}

func (t target) createDatabaseSQL() string {
	return "CREATE DATABASE IF NOT EXISTS `" + t.config.DBName + "` DEFAULT CHARACTER SET utf8mb4"
}

// lockMigration waits for the database's migration lock. Lock names are server-wide and limited to
// 64 characters, so the name contains a hash of the database name.
func lockMigration(ctx context.Context, conn *sql.Conn, database string) error {
	sum := sha256.Sum256([]byte(database))
	name := "queuebox-migrate-" + hex.EncodeToString(sum[:16])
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
