package mssql_test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"slices"
	"time"

	mssqldb "github.com/microsoft/go-mssqldb"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage/mssql"
	"github.com/queuebox/queuebox/storage/storagetest"
)

// levels lists the isolation levels that client transactions may use (E12).
var levels = map[string]sql.IsolationLevel{
	"READ COMMITTED":  sql.LevelReadCommitted,
	"REPEATABLE READ": sql.LevelRepeatableRead,
	"SERIALIZABLE":    sql.LevelSerializable,
	"SNAPSHOT":        sql.LevelSnapshot,
}

// clientSessions provides the sessions in which the conformance suite runs client transactions.
func (d *database) clientSessions() *storagetest.ClientSessions {
	is := func(err error, numbers ...int32) bool {
		e, ok := errors.AsType[mssqldb.Error](err)
		return ok && slices.Contains(numbers, e.Number)
	}
	return &storagetest.ClientSessions{
		Levels: []string{"READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE", "SNAPSHOT"},
		Begin: func(t require.TestingT, level string) storagetest.ClientSession {
			ctx := context.Background()
			conn, err := d.db.Conn(ctx)
			require.NoError(t, err)
			tx, err := conn.BeginTx(ctx, &sql.TxOptions{Isolation: levels[level]})
			require.NoError(t, err)
			return &clientSession{conn: conn, tx: tx}
		},
		Autocommit: func(_ require.TestingT, text string, args ...any) error {
			_, err := d.db.ExecContext(context.Background(), text, args...)
			return err
		},
		// Deadlock or snapshot update conflict.
		Conflict: func(err error) bool { return is(err, 1205, 3960) },
		// Constraint violations, truncation, failed conversions, invalid JSON and errors raised by
		// the procedures.
		Refused: func(err error) bool {
			return is(err, 547, 515, 2628, 8152, 8114, 8115, 8169, 245, 241, 242, 13608, 13609, 13614, 51002)
		},
		ClaimLost: func(err error) bool { return is(err, 51001) },
	}
}

// clientSession is an application's open transaction.
type clientSession struct {
	conn *sql.Conn
	tx   *sql.Tx
}

func (s *clientSession) Query(text string, args ...any) ([][]string, error) {
	rows, err := s.tx.QueryContext(context.Background(), text, args...)
	if err != nil {
		return nil, err
	}
	defer func() { _ = rows.Close() }()
	var out [][]string
	for {
		names, err := rows.Columns()
		if err != nil {
			return nil, err
		}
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
				switch v := (*values[i].(*any)).(type) { //nolint:forcetypeassert // Allocated as *any above.
				case nil:
				case []byte:
					row[i] = string(v)
				case time.Time:
					row[i] = v.UTC().Format(time.RFC3339Nano)
				default:
					row[i] = fmt.Sprint(v)
				}
			}
			out = append(out, row)
		}
		if !rows.NextResultSet() {
			return out, rows.Err()
		}
	}
}

func (s *clientSession) Commit() error {
	defer func() { _ = s.conn.Close() }()
	return s.tx.Commit()
}

func (s *clientSession) Rollback() error {
	defer func() { _ = s.conn.Close() }()
	return s.tx.Rollback()
}

// Kill closes the connection without ending the transaction.
func (s *clientSession) Kill() {
	_ = mssql.CloseSocket(s.conn)
	_ = s.tx.Rollback() // releases the sql.Tx
	_ = s.conn.Close()
}
