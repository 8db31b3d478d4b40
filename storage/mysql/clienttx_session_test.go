package mysql_test

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"net/url"
	"slices"
	"testing"

	drivermysql "github.com/go-sql-driver/mysql"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage/storagetest"
	"github.com/queuebox/queuebox/test/testutil/testdb"
)

// procedureClock holds the statements that create a settable clock for the client transaction
// procedures. The table uses MyISAM, so that readers see the latest time at any isolation level and
// take no row locks.
var procedureClock = []string{
	"CREATE TABLE test_client_clock (now DATETIME(6) NOT NULL) ENGINE=MyISAM",
	"INSERT INTO test_client_clock (now) VALUES ('2030-01-02 03:04:05.678901')",
	"CREATE FUNCTION test_client_now() RETURNS DATETIME(6) NOT DETERMINISTIC READS SQL DATA RETURN (SELECT now FROM test_client_clock)",
}

// clientPool opens a pool as an application might: with prepared statements and a non-UTC time
// zone.
func (d *database) clientPool(t testing.TB) *sql.DB {
	t.Helper()
	u, err := url.Parse(d.url)
	require.NoError(t, err)
	c := testdb.MySQLConfig(u)
	c.DBName = ""
	c.Params = map[string]string{"time_zone": "'+05:45'"}
	connector, err := drivermysql.NewConnector(c)
	require.NoError(t, err)
	db := sql.OpenDB(connector)
	t.Cleanup(func() { _ = db.Close() })
	return db
}

// clientConn opens a connection that acts as an application's session. d.disconnect does not kill
// it.
func (d *database) clientConn(t require.TestingT, db *sql.DB) *sql.Conn {
	ctx := context.Background()
	conn, err := db.Conn(ctx)
	require.NoError(t, err)
	var id int64
	require.NoError(t, conn.QueryRowContext(ctx, "SELECT CONNECTION_ID()").Scan(&id))
	d.mu.Lock()
	d.testConnIDs = append(d.testConnIDs, id)
	d.mu.Unlock()
	_, err = conn.ExecContext(ctx, "USE "+d.name)
	require.NoError(t, err)
	return conn
}

// clientSessions provides the sessions in which the conformance suite runs client transactions.
func (d *database) clientSessions(t testing.TB) *storagetest.ClientSessions {
	t.Helper()
	db := d.clientPool(t)
	number := func(err error, numbers ...uint16) bool {
		e, ok := errors.AsType[*drivermysql.MySQLError](err)
		return ok && slices.Contains(numbers, e.Number)
	}
	return &storagetest.ClientSessions{
		Levels: []string{"READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"},
		Begin: func(t require.TestingT, level string) storagetest.ClientSession {
			conn := d.clientConn(t, db)
			for _, text := range []string{"SET SESSION TRANSACTION ISOLATION LEVEL " + level, "START TRANSACTION"} {
				_, err := conn.ExecContext(context.Background(), text)
				require.NoError(t, err)
			}
			return &clientSession{conn: conn}
		},
		Autocommit: func(t require.TestingT, text string, args ...any) error {
			conn := d.clientConn(t, db)
			defer func() { _ = conn.Close() }()
			_, err := conn.ExecContext(context.Background(), text, args...)
			return err
		},
		// Deadlock, lock timeout or MariaDB snapshot conflict.
		Conflict:  func(err error) bool { return number(err, 1213, 1205, 1020) },
		Refused:   func(err error) bool { return number(err, 31002) },
		ClaimLost: func(err error) bool { return number(err, 31001) },
	}
}

// clientSession is an application's open transaction.
type clientSession struct{ conn *sql.Conn }

func (s *clientSession) Query(text string, args ...any) ([][]string, error) {
	rows, err := s.conn.QueryContext(context.Background(), text, args...)
	if err != nil {
		return nil, err
	}
	defer func() { _ = rows.Close() }()
	names, err := rows.Columns()
	if err != nil {
		return nil, err
	}
	var out [][]string
	for rows.Next() {
		values := make([]any, len(names))
		for i := range values {
			values[i] = new(any)
		}
		if err := rows.Scan(values...); err != nil {
			return nil, err
		}
		row := make([]string, len(names))
		for i := range values {
			if v := *values[i].(*any); v != nil {
				row[i] = asText(v)
			}
		}
		out = append(out, row)
	}
	return out, rows.Err()
}

func (s *clientSession) end(text string) error {
	_, err := s.conn.ExecContext(context.Background(), text)
	if err != nil {
		s.drop()
		return err
	}
	return s.conn.Close()
}

// drop closes the connection instead of returning it to the pool.
func (s *clientSession) drop() {
	_ = s.conn.Raw(func(any) error { return driver.ErrBadConn })
	_ = s.conn.Close()
}

func (s *clientSession) Commit() error   { return s.end("COMMIT") }
func (s *clientSession) Rollback() error { return s.end("ROLLBACK") }

// Kill closes the connection without ending the transaction.
func (s *clientSession) Kill() { s.drop() }
