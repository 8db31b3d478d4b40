package mysql

import (
	"cmp"
	"context"
	"database/sql"
	"embed"
	"fmt"
	"regexp"
	"sync/atomic"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
	"github.com/queuebox/queuebox/storage/internal/sqlengine"
	"github.com/queuebox/queuebox/storage/internal/sqlrows"
)

//go:embed queries
var queries embed.FS

var renderQueries = sqlengine.RenderOnce(queries)

// clockExpr is the SQL expression for the current time. Unlike NOW, SYSDATE keeps advancing while a
// statement waits for a lock.
const clockExpr = "SYSDATE(6)"

// procedureClockExpr is SYSDATE(6) in UTC. The client transaction procedures (E12) need it because
// they run in the application's session, which can have any time zone.
const procedureClockExpr = "UTC_TIMESTAMP(6) + INTERVAL TIMESTAMPDIFF(MICROSECOND, NOW(6), SYSDATE(6)) MICROSECOND"

var plainName = regexp.MustCompile(`^[A-Za-z0-9_]+$`)

// Config configures Open and Migrate. Its URL has the form
// mysql://user:password@host:port/database. The scheme may also be mariadb.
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

	found, err := inspectServer(ctx, t)
	if err != nil {
		return nil, wrapError("open", err)
	}
	expected, err := loadSchema(found, c)
	if err != nil {
		return nil, err
	}
	faults := checkServer(found, t, expected)
	if err := faults.Err(c.AllowUnsafeDurability); err != nil {
		return nil, fmt.Errorf("mysql: open: %w", err)
	}

	t.logins = new(atomic.Int64)
	t.current = core.NewReloader(t, c.URL, c.CurrentURL, parseURL, c.Log())
	db, err := t.pool(found.maxPacket)
	if err != nil {
		return nil, err
	}
	sqlengine.ConfigurePool(db, c.MaxConns, maxIdle)

	e := engine(c, t.config.DBName)
	if sqlServerBranches {
		e = withSQLServerBranches(*e)
	}
	s, err := sqlengine.New(db, e, sqlengine.Options{
		Logins:       t.logins,
		Capabilities: storage.Capabilities{Durability: found.durability(faults), Version: found.version, MaxPayload: maxPayload(found.maxPacket)},
		Schema:       expected,
	}, c.Log())
	if err != nil {
		_ = db.Close()
		return nil, err
	}

	if err := expected.Verify(ctx, sqlrows.Query(db, checkError)); err != nil {
		_ = s.Close()
		return nil, err
	}
	if err := s.Ready(ctx); err != nil {
		_ = s.Close()
		return nil, err
	}
	return s, nil
}

// maxPayload returns the size, in bytes, of the largest message payload or completion result that
// fits in a packet of maxPacket bytes. A result needs the most room, because it is hex-encoded,
// which doubles its size.
func maxPayload(maxPacket int) int64 {
	// Reserve room for the SQL text, so that the whole query fits in one packet. The driver falls
	// back to a prepared statement for an oversized query, but it measures the query only up to the
	// last argument. If the text after that argument overflows the packet, the query fails.
	const overhead = 8 << 10
	return int64(maxPacket-overhead) / 2
}

// engine returns the statements and database-specific functions that sqlengine needs to implement
// the store.
func engine(c Config, database string) *sqlengine.Engine {
	qualifier := ""
	if plainName.MatchString(database) {
		// The qualifier appears in SQL that applications run in their own transactions. Use it only
		// if the database name is a plain identifier, because an application's driver could mistake
		// a character such as ? for a placeholder.
		qualifier = "`" + database + "`."
	}
	return &sqlengine.Engine{
		Name:       "mysql",
		Statements: renderQueries,
		Now:        cmp.Or(c.TestClock, clockExpr),
		Compile:    sqlengine.Positional,
		Begin:      begin,
		Insert:     insert,
		Join:       join,
		Qualifier:  qualifier,
		Values:     values{},
		Errors:     classifier{},

		ShareClaims:     true,
		CheckWritable:   checkWritable,
		InsertAndCommit: insertAndCommit,
	}
}

// checkError classifies the error of a schema check or a diagnostic query.
func checkError(err error) error { return wrapError("check", err) }

// queryRow runs a query and scans its single row.
func queryRow(ctx context.Context, conn *sql.Conn, text string, args []any, dest ...any) error {
	return conn.QueryRowContext(ctx, text, args...).Scan(dest...)
}
