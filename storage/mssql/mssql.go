package mssql

import (
	"cmp"
	"context"
	"embed"
	"fmt"
	"log/slog"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/sqlengine"
	"github.com/queuebox/queuebox/storage/internal/sqlfile"
)

//go:embed queries
var queries embed.FS

//go:embed checks/*.sql
var checks embed.FS

// clockExpr is the SQL expression for the current time. Unlike NOW, SYSDATE keeps advancing while a
// statement waits for a lock.
const clockExpr = "CAST(SYSUTCDATETIME() AS datetime2(6))"

// Config configures Open and Migrate.
type Config struct {
	// URL has the form sqlserver://user:password@host:port?database=name.
	URL string
	// MaxConns is the maximum size of the connection pool. The default is 10.
	MaxConns int
	// AllowUnsafeDurability accepts database settings that can lose acknowledged writes (D9).
	AllowUnsafeDurability bool
	// Migrate makes Open apply pending migrations first.
	Migrate bool
	// Logger receives warnings and background errors. If nil, they are discarded.
	Logger *slog.Logger
	// ClockExpr replaces the database clock in every statement. It must call a scalar function that
	// returns datetime2(6), because aggregates cannot contain subqueries. Use it only in tests: it
	// changes query plans, and leases are unsafe if replicas use different clocks.
	ClockExpr string
}

func (c Config) log() *slog.Logger {
	if c.Logger == nil {
		return slog.New(slog.DiscardHandler)
	}
	return c.Logger
}

// Open connects to the database and checks its version, settings, schema (D7) and durability (D9).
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
	db := t.pool("")
	sqlengine.ConfigurePool(db, c.MaxConns, maxIdle)
	s, err := func() (*sqlengine.Store, error) {
		found, err := readServerInfo(ctx, db)
		if err != nil {
			return nil, wrapError("open", err)
		}
		res, err := checkServer(found)
		if err != nil {
			return nil, fmt.Errorf("mssql: open: %w", err)
		}
		if res.unsafe != "" && !c.AllowUnsafeDurability {
			return nil, fmt.Errorf("mssql: open: %w: %s", storage.ErrUnsafeDurability, res.unsafe)
		}
		if res.thirdParty {
			c.log().WarnContext(ctx, "the database is not Microsoft SQL Server; QueueBox's guarantees, "+
				"including exclusive claims, are unverified on it", "version", found.version)
		}
		s, err := sqlengine.New(db, engine(c, t.schema), sqlengine.Options{
			Capabilities:  storage.Capabilities{Durability: res.durability, Version: found.product},
			Schema:        schemaVersion,
			SchemaVersion: t.readVersion,
		}, c.log())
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
		Name:       "mssql",
		Queries:    schema.FS(queries),
		Now:        cmp.Or(c.ClockExpr, clockExpr),
		Compile:    compile,
		Begin:      begin,
		CountByRow: true,
		ClaimLock:  (&claimSemaphores{schema: schema}).lock,
		Insert:     insert,
		Values:     values{},
		Errors:     classifier{},

		CheckWritable: checkWritable,
	}
}

// readVersion returns the schema version, or storage.ErrNoSchema.
func (t target) readVersion(ctx context.Context, q sqlengine.Querier) (version int64, err error) {
	text, err := checks.ReadFile("checks/schema.sql")
	if err != nil {
		return 0, err
	}
	err = queryRow(ctx, q, t.schema.Rewrite(string(text)), &version)
	if errorNumber(err) == errNoTable {
		return 0, storage.ErrNoSchema
	}
	return version, err
}
