package testdb

import (
	"cmp"
	"context"
	"database/sql"
	"fmt"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/go-sql-driver/mysql"
)

// MySQL creates an empty database on the server in [EnvMySQL] and returns its --storage URL. The
// database is dropped when the test ends.
func MySQL(t testing.TB) string {
	t.Helper()
	u := server(t, "mysql", EnvMySQL, " or use scripts/with-mariadb")
	admin, name := *u, newName()
	onMySQL(t, &admin, func(ctx context.Context, conn *sql.Conn) error {
		_, err := conn.ExecContext(ctx, "CREATE DATABASE "+name)
		return err
	})
	t.Cleanup(func() {
		onMySQL(t, &admin, func(ctx context.Context, conn *sql.Conn) error { return dropMySQL(ctx, conn, name) })
	})
	u.Path = "/" + name
	return u.String()
}

// dropMySQL drops a database after killing its sessions, which may still hold locks.
func dropMySQL(ctx context.Context, conn *sql.Conn, name string) error {
	for {
		sessions, err := MySQLSessions(ctx, conn, name)
		if err != nil {
			return err
		}
		for _, s := range sessions {
			_, _ = conn.ExecContext(ctx, fmt.Sprintf("KILL %d", s.ID)) // the session may already have ended
		}
		// A session that connected after the kills could block DROP DATABASE. Use a short lock
		// timeout, so that the loop soon repeats and kills that session too.
		if _, err := conn.ExecContext(ctx, "SET SESSION lock_wait_timeout = 2"); err != nil {
			return err
		}
		if _, err = conn.ExecContext(ctx, "DROP DATABASE IF EXISTS "+name); err == nil || ctx.Err() != nil {
			return err
		}
	}
}

// MySQLSession is a row of SHOW PROCESSLIST.
type MySQLSession struct {
	ID               int64
	State, Statement string
}

// Querier is a *sql.DB or a *sql.Conn.
type Querier interface {
	QueryContext(ctx context.Context, query string, args ...any) (*sql.Rows, error)
}

// MySQLSessions returns the other sessions that use a database. On MySQL 9, a query of
// information_schema.processlist fails while any running statement contains binary data.
func MySQLSessions(ctx context.Context, db Querier, name string) (sessions []MySQLSession, err error) {
	const query = "SHOW PROCESSLIST /* testdb */"
	rows, err := db.QueryContext(ctx, query)
	if err != nil {
		return nil, err
	}
	defer func() { _ = rows.Close() }()
	columns, err := rows.Columns()
	if err != nil {
		return nil, err
	}
	var (
		id                         int64
		database, state, statement sql.NullString
	)
	wanted := map[string]any{"Id": &id, "db": &database, "State": &state, "Info": &statement}
	dest := make([]any, len(columns))
	for i, column := range columns {
		dest[i] = cmp.Or[any](wanted[column], new(any))
	}
	for rows.Next() {
		if err := rows.Scan(dest...); err != nil {
			return nil, err
		}
		if database.String == name && statement.String != query {
			sessions = append(sessions, MySQLSession{id, state.String, statement.String})
		}
	}
	return sessions, rows.Err()
}

// MySQLConfig converts mysql://user:password@host:port/database to a driver configuration. It
// ignores the URL's query parameters, which are options for QueueBox's MySQL backend.
func MySQLConfig(u *url.URL) *mysql.Config {
	c := mysql.NewConfig()
	c.Net, c.Addr = "tcp", u.Host
	if u.Port() == "" {
		c.Addr += ":3306"
	}
	c.User = u.User.Username()
	c.Passwd, _ = u.User.Password()
	c.DBName = strings.TrimPrefix(u.Path, "/")
	c.ParseTime, c.Loc = true, time.UTC
	return c
}

func onMySQL(t testing.TB, admin *url.URL, do func(ctx context.Context, conn *sql.Conn) error) {
	t.Helper()
	ctx, cancel := adminContext()
	defer cancel()
	connector, err := mysql.NewConnector(MySQLConfig(admin))
	if err != nil {
		t.Fatalf("%s: %v", EnvMySQL, err)
	}
	db := sql.OpenDB(connector)
	defer func() { _ = db.Close() }()
	conn, err := db.Conn(ctx)
	if err != nil {
		t.Fatalf("connect to the test server: %v", err)
	}
	defer func() { _ = conn.Close() }()
	if err := do(ctx, conn); err != nil {
		t.Fatalf("test database: %v", err)
	}
}
