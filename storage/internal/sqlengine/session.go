package sqlengine

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"time"
)

// session runs statements on one connection, in a transaction or in autocommit mode.
type session struct {
	changes

	store *Store
	conn  Conn
}

// arg returns a named statement argument.
func arg(name string, value any) Arg { return Arg{Name: name, Value: value} }

// exec runs an INSERT, UPDATE or DELETE and returns the number of rows it matched.
func (c *session) exec(ctx context.Context, q statement, args ...Arg) (int64, error) {
	return c.conn.Exec(ctx, string(q), args)
}

// each calls fn for every row. fn must not run statements, because the connection is busy. fn cannot
// stop the iteration early without returning an error. Stopping early cancels the statement, which
// can abort the transaction on SQL Server, so the caller must treat it as a failure.
func (c *session) each(ctx context.Context, q statement, args []Arg, fn func(rows Row) error) error {
	return c.conn.Query(ctx, string(q), args, fn)
}

// one scans exactly one row into dest, or returns sql.ErrNoRows.
func (c *session) one(ctx context.Context, q statement, args []Arg, dest ...any) error {
	found := false
	err := c.each(ctx, q, args, func(rows Row) error {
		if found {
			return errors.New("query returned more than one row")
		}
		found = true
		return rows.Scan(dest...)
	})
	if err == nil && !found {
		err = fmt.Errorf("%s: %w", q, sql.ErrNoRows)
	}
	return err
}

func (c *session) now(ctx context.Context) (time.Time, error) {
	var now time.Time
	err := c.one(ctx, qNow, nil, &now)
	return now.UTC(), err
}

func args(list ...Arg) []Arg { return list }

// txAction says how to end a transaction whose body succeeded.
type txAction bool

const (
	commit   txAction = true
	rollback txAction = false
)

// read calls fn to run read-only statements. It may call fn again after a failure, so fn must start
// by resetting its results.
func (s *Store) read(ctx context.Context, op string, fn func(c *session) error) error {
	return s.runner.Read(ctx, op, func(conn Conn) error { return fn(&session{store: s, conn: conn}) })
}

// write runs fn in a transaction, which rolls back if fn fails or returns rollback. The transaction
// may be retried, so fn must reset its results.
func (s *Store) write(ctx context.Context, op string, fn func(c *session) (txAction, error)) error {
	return s.runner.Write(ctx, op, TxShort, s.txFunc(fn))
}

// writeBulk is like write, for a transaction that changes many rows and may be slow.
func (s *Store) writeBulk(ctx context.Context, op string, fn func(c *session) (txAction, error)) error {
	return s.runner.Write(ctx, op, TxBulk, s.txFunc(fn))
}

func (s *Store) txFunc(fn func(c *session) (txAction, error)) TxFunc {
	return func(conn Conn) (bool, error) {
		action, err := fn(&session{store: s, conn: conn})
		return action == commit, err
	}
}

// queryIDs returns the values of a statement's single integer column, in order.
func (c *session) queryIDs(ctx context.Context, q statement, args ...Arg) (ids []int64, err error) {
	err = c.each(ctx, q, args, func(rows Row) error {
		ids = append(ids, 0)
		return rows.Scan(&ids[len(ids)-1])
	})
	return ids, err
}

// ErrConflict makes [Runner.Write] roll back and retry the transaction.
var ErrConflict = errors.New("rows were modified concurrently")
