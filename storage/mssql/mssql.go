package mssql

import (
	"cmp"
	"context"
	"embed"
	"fmt"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
	"github.com/queuebox/queuebox/storage/internal/sqlengine"
	"github.com/queuebox/queuebox/storage/internal/sqlfile"
	"github.com/queuebox/queuebox/storage/internal/sqlrows"
)

//go:embed queries
var queries embed.FS

var renderQueries = sqlengine.RenderOnce(queries)

// clockExpr is the SQL expression for the current time. SQL Server evaluates it once per statement,
// so the value is stale if the statement waits for a lock. Therefore lock a message in one
// statement and check its lease in a later one.
const clockExpr = "CAST(SYSUTCDATETIME() AS datetime2(6))"

// Config configures Open and Migrate. Its URL has the form
// sqlserver://user:password@host:port?database=name.
type Config = storage.Config

// Open connects to the database and checks its version, settings, schema and durability.
func Open(ctx context.Context, c Config) (*sqlengine.Store, error) {
	t, err := parseURL(c.URL)
	if err != nil {
		return nil, err
	}
	if c.Migrate {
		if _, _, err := Migrate(ctx, c); err != nil {
			return nil, err
		}
	}

	t.current = core.NewReloader(t, c.URL, c.CurrentURL, parseURL, c.Log())
	db := t.pool("")
	sqlengine.ConfigurePool(db, c.MaxConns, maxIdle)

	s, err := func() (*sqlengine.Store, error) {
		found, err := readServerInfo(ctx, db)
		if err != nil {
			return nil, wrapError("open", err)
		}
		faults := checkServer(found)
		if err := faults.Err(c.AllowUnsafeDurability); err != nil {
			return nil, fmt.Errorf("mssql: open: %w", err)
		}
		if found.thirdParty() {
			c.Log().WarnContext(ctx, "the database is not Microsoft SQL Server; QueueBox's guarantees, "+
				"including exclusive claims, are unverified on it", "version", found.version)
		}

		expected, err := loadSchema(t.schema)
		if err != nil {
			return nil, err
		}
		if err := expected.Verify(ctx, t.textQuery(db)); err != nil {
			return nil, err
		}

		s, err := sqlengine.New(db, engine(c, t.schema), sqlengine.Options{
			Capabilities: storage.Capabilities{Durability: faults.Durability("delayed durability is not forced"), Version: found.product},
			Schema:       expected,
		}, c.Log())
		if err != nil {
			return nil, err
		}
		return s, s.Ready(ctx)
	}()
	if err != nil {
		_ = db.Close()
		return nil, err
	}
	return s, nil
}

// engine returns the statements and database-specific functions that sqlengine needs to implement
// the store.
func engine(c Config, schema sqlfile.Schema) *sqlengine.Engine {
	return &sqlengine.Engine{
		Name:            "mssql",
		ReadsSkipLocked: true,
		Statements:      renderQueries,
		Schema:          schema,
		Now:             cmp.Or(c.TestClock, clockExpr),
		Compile:         compile,
		Begin:           begin,
		CountByRow:      true,
		Join:            join,
		ClaimLock:       (&claimSemaphores{schema: schema}).wrap,
		Insert:          insert,
		Values:          values{},
		Errors:          classifier{},

		CheckWritable:   checkWritable,
		InsertAndCommit: insertAndCommit,
	}
}

// textQuery returns a core.Query that runs on db. It substitutes the schema name into each query.
func (t target) textQuery(db sqlrows.Querier) core.Query {
	return func(ctx context.Context, text string) ([][]string, error) {
		rows, err := sqlrows.Text(ctx, db, procedure, settings+t.schema.Rewrite(text))
		if err != nil {
			return nil, wrapError("check", err)
		}
		return rows, nil
	}
}
