package postgres

import (
	"context"
	"database/sql"
	"embed"
	"fmt"
	"log/slog"
	"regexp"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/stdlib"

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
func loadSchema(name sqlfile.Schema) (*schema.Schema, error) {
	return schema.Load(schemaFiles, schema.Dialect{
		Prefix: string(name) + ".", Rewrite: name.Rewrite,
		Catalog: name.Rewrite(checkSQL("catalog")), Columns: name.Rewrite(checkSQL("columns")),
		Counters: schema.CounterQuery(name.Rewrite(checkSQL("counters"))),
	})
}

// These statements take the advisory lock that serializes migrations.
const (
	migrateLock    = "SELECT pg_advisory_xact_lock(7420742074207420)"
	tryMigrateLock = "SELECT pg_try_advisory_xact_lock(7420742074207420)"
)

// migrateLockTimeout limits how long a schema change waits for a table lock. While it waits, other
// sessions' queries on that table wait behind it.
const migrateLockTimeout = "SET LOCAL lock_timeout = '500ms'"

// Migrate updates the schema and returns the old and new schema versions. It is safe to call while
// replicas or other migrations are running.
func Migrate(ctx context.Context, c Config) (from, to int64, err error) {
	t, err := parseURL(c.URL)
	if err != nil {
		return 0, 0, err
	}

	from, to, err = schema.Migrate(ctx, c.Log(),
		func(err error) bool { return hasCode(err, codeLockNotAvailable) || hasCode(err, codeDeadlockDetected) },
		func() (schema.Plan, error) { return migrateStep(ctx, t, c) })
	if err != nil {
		return 0, 0, classify("migrate", err, false)
	}
	return from, to, nil
}

// migrateStep makes a plan and runs it. It leaves no state in a session, so that it works behind a
// transaction-mode pooler.
func migrateStep(ctx context.Context, t target, c Config) (p schema.Plan, err error) {
	db := stdlib.OpenDB(*t.connConfig())
	defer func() { _ = db.Close() }()

	tx, err := lockMigration(ctx, t, db)
	if err != nil {
		return p, err
	}
	defer func() { _ = tx.Rollback() }()

	p, err = planMigration(ctx, t, tx)
	if err != nil {
		return p, err
	}
	if err := p.CheckAdoption(ctx, c.Adopt, c.Log()); err != nil {
		return p, err
	}

	if !p.Upgrades() {
		p.Prepend(migrateLockTimeout)
		return p, p.Run(ctx, tx, c.OnRestore)
	}
	return p, upgrade(ctx, t, db, tx, p, c.Log())
}

// lockMigration returns a transaction that holds the migration lock. It polls, because a statement
// that waited for the lock would hold a snapshot, and so block the index build of the lock's owner.
func lockMigration(ctx context.Context, t target, db *sql.DB) (*sql.Tx, error) {
	for range (retry.Policy{Delay: 50 * time.Millisecond, MaxDelay: time.Second}).Attempts(ctx) {
		tx, err := db.BeginTx(ctx, &sql.TxOptions{Isolation: sql.LevelReadCommitted})
		if err != nil {
			return nil, err
		}

		var locked bool
		err = tx.QueryRowContext(ctx, t.schema.Rewrite(tryMigrateLock)).Scan(&locked)
		if locked {
			return tx, nil
		}
		_ = tx.Rollback()
		if err != nil {
			return nil, fmt.Errorf("acquire migration lock: %w", err)
		}
	}
	return nil, ctx.Err()
}

// upgrade runs the steps of p on a second connection, while lock holds the migration lock.
func upgrade(ctx context.Context, t target, db *sql.DB, lock *sql.Tx, p schema.Plan, log *slog.Logger) error {
	conn, err := db.Conn(ctx)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()

	for _, step := range p.Steps() {
		// This also shows that the lock is still held, and releases the snapshot of the transaction's
		// last query, for which an index build would wait.
		if _, err := lock.ExecContext(ctx, "SET LOCAL idle_in_transaction_session_timeout = 0"); err != nil {
			return fmt.Errorf("the migration lock was lost; run migrate again: %w", err)
		}

		if index, build := t.buildConcurrently(step); index != "" {
			log.InfoContext(ctx, "building an index", "index", index, "hint", "the build waits for all older transactions in the database")
			err = build.Run(ctx, conn, nil)
		} else {
			step.Prepend(migrateLockTimeout)
			err = step.RunInTransaction(ctx, conn, nil)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

var createIndex = regexp.MustCompile(`(?s)^(CREATE (?:UNIQUE )?INDEX) (?:IF NOT EXISTS )?(\w+)(.*)`)

// buildConcurrently returns the name of the index that a step of an upgrade creates, if any, and a
// plan that builds it without blocking writes. The plan must run outside a transaction. It first
// drops the invalid index that an interrupted build leaves behind.
func (t target) buildConcurrently(step schema.Plan) (index string, build schema.Plan) {
	m := createIndex.FindStringSubmatch(step.Statements[0])
	if m == nil {
		return "", build
	}
	index = m[2]
	return index, schema.Plan{Statements: []string{
		fmt.Sprintf("DROP INDEX CONCURRENTLY IF EXISTS %s.%s", t.schema, index),
		m[1] + " CONCURRENTLY " + index + m[3],
	}}
}

// MigrationSQL returns the statements that Migrate would run, as a script for psql. It changes
// nothing. The script is empty if the schema is up to date.
func MigrationSQL(ctx context.Context, c Config) (string, error) {
	t, err := parseURL(c.URL)
	if err != nil {
		return "", err
	}

	db := stdlib.OpenDB(*t.connConfig())
	defer func() { _ = db.Close() }()
	p, err := planMigration(ctx, t, db)
	if err != nil {
		return "", classify("migrate", err, false)
	}
	if len(p.Statements) == 0 {
		return "", nil
	}

	var script strings.Builder
	for _, step := range p.Steps() {
		if index, build := t.buildConcurrently(step); index != "" && p.Upgrades() {
			script.WriteString(build.Script("-- Run these two statements outside a transaction.", ";", ""))
			continue
		}
		step.Prepend(t.schema.Rewrite(migrateLock), migrateLockTimeout)
		script.WriteString(step.Script("BEGIN;", ";", "COMMIT;"))
	}
	return script.String(), nil
}

func planMigration(ctx context.Context, t target, db sqlrows.Querier) (schema.Plan, error) {
	q := core.Query(func(ctx context.Context, text string) ([][]string, error) { return sqlrows.Text(ctx, db, text) })
	expected, err := loadSchema(t.schema)
	if err != nil {
		return schema.Plan{}, err
	}

	schemas, err := q.Int(ctx, t.schema.Rewrite("SELECT count(*) FROM pg_namespace WHERE nspname = 'queuebox'"))
	if err != nil {
		return schema.Plan{}, err
	}

	keyword, err := q(ctx, t.schema.Rewrite("SELECT 1 FROM pg_get_keywords() WHERE word = 'queuebox' AND catcode IN ('R', 'T')"))
	if err != nil {
		return schema.Plan{}, err
	}
	if len(keyword) > 0 {
		return schema.Plan{}, &core.AdvisedError{
			Err:  fmt.Errorf("%w: schema %s is a reserved word", storage.ErrSchema, t.schema),
			Text: "choose another schema name with schema=NAME in the URL",
		}
	}

	state, err := expected.Inspect(ctx, q)
	if err != nil {
		return schema.Plan{}, err
	}
	p, err := expected.Plan(ctx, q, state)
	if schemas == 0 {
		// Create the schema only if it is missing. CREATE SCHEMA IF NOT EXISTS is not used, because it
		// requires the CREATE privilege on the database even if the schema exists.
		p.Prepend(t.schema.Rewrite("CREATE SCHEMA queuebox"))
	}
	return p, err
}
