package sqlengine

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"time"

	"github.com/queuebox/queuebox/storage/internal/core"
)

// rollbackTimeout limits a ROLLBACK, which runs even after the caller's context has ended.
const rollbackTimeout = time.Second

// session runs statements on one connection, in a transaction or in autocommit mode.
type session struct {
	s *Store
	q Querier
}

// arg returns a named statement argument.
func arg(name string, value any) Arg { return Arg{Name: name, Value: value} }

func (c *session) statement(q statement) (compiled, error) {
	st, ok := c.s.statements[q]
	if !ok {
		return st, fmt.Errorf("the engine has no statement %s", q)
	}
	return st, nil
}

// exec runs an INSERT, UPDATE or DELETE and returns the number of rows it matched.
func (c *session) exec(ctx context.Context, q statement, args ...Arg) (int64, error) {
	if c.s.engine.CountByRow {
		var n int64
		err := c.one(ctx, q, args, &n)
		return n, err
	}
	st, err := c.statement(q)
	if err != nil {
		return 0, err
	}
	res, err := c.q.ExecContext(ctx, st.text, st.bind(args)...)
	if err != nil {
		return 0, fmt.Errorf("%s: %w", q, err)
	}
	return res.RowsAffected()
}

// one scans exactly one row into dest, or returns sql.ErrNoRows.
func (c *session) one(ctx context.Context, q statement, args []Arg, dest ...any) error {
	found := false
	err := c.each(ctx, q, args, func(rows *sql.Rows) error {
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

// each calls fn for every row. fn must not run statements, because the connection is busy. There is
// no way to stop early without an error: closing unread rows cancels the statement, which can abort
// the transaction on SQL Server.
func (c *session) each(ctx context.Context, q statement, args []Arg, fn func(rows *sql.Rows) error) error {
	st, err := c.statement(q)
	if err != nil {
		return err
	}
	rows, err := c.q.QueryContext(ctx, st.text, st.bind(args)...)
	if err != nil {
		return fmt.Errorf("%s: %w", q, err)
	}
	defer func() { _ = rows.Close() }()
	for rows.Next() {
		if err := fn(rows); err != nil {
			return fmt.Errorf("%s: %w", q, err)
		}
	}
	if err := rows.Err(); err != nil {
		return fmt.Errorf("%s: %w", q, err)
	}
	return nil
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

// read runs read-only statements in autocommit mode. It retries once after a broken connection or a
// deadlock, so fn must reset its results.
func (s *Store) read(ctx context.Context, op string, fn func(c *session) error) error {
	run := func() error {
		conn, err := s.acquire(ctx)
		if err != nil {
			return err
		}
		defer func() { _ = conn.Close() }()
		err = fn(&session{s: s, q: conn})
		s.discardIfUnavailable(conn, err)
		return err
	}
	err := run()
	if err != nil && ctx.Err() == nil && (s.broken(err) || s.engine.Errors.Retryable(err)) {
		err = run()
	}
	return s.classify(op, err, false)
}

// write runs fn in a transaction, which rolls back if fn fails or returns rollback. The transaction
// may be retried, so fn must reset its results.
func (s *Store) write(ctx context.Context, op string, fn func(c *session) (txAction, error)) error {
	return s.retry(ctx, op, func() (unknown bool, err error) { return s.transact(ctx, fn) })
}

// autocommit runs prepare, which only reads, and then apply, which runs a single write. This saves
// the BEGIN and COMMIT round trips. Both functions may be retried.
func (s *Store) autocommit(ctx context.Context, op string, prepare, apply func(c *session) error) error {
	return s.retry(ctx, op, func() (unknown bool, err error) {
		conn, err := s.acquire(ctx)
		if err != nil {
			return false, err
		}
		defer func() { _ = conn.Close() }()
		c := &session{s: s, q: conn}
		if err := prepare(c); err != nil {
			return false, err
		}
		if err := ctx.Err(); err != nil {
			return false, err
		}
		err = apply(c)
		s.discardIfUnavailable(conn, err)
		return err != nil && s.mayHaveCommitted(err), err
	})
}

// mayHaveCommitted reports whether an autocommit write may have taken effect despite err (D8).
func (s *Store) mayHaveCommitted(err error) bool {
	e := s.engine.Errors
	return !e.RolledBack(err) && (s.broken(err) || e.Unavailable(err) ||
		errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded))
}

// retry runs a transaction and retries it unless it may have committed (D2, D8).
func (s *Store) retry(ctx context.Context, op string, run func() (unknown bool, err error)) error {
	unknown := false
	err := core.RunTx(ctx, func(bool) (err error) {
		unknown, err = run()
		return err
	}, func(err error) core.Failure {
		switch {
		case unknown:
		case errors.Is(err, errConflict), s.engine.Errors.Retryable(err):
			return core.Conflict
		case s.broken(err):
			return core.Interrupted
		}
		return core.Final
	})
	return s.classify(op, err, unknown)
}

// queryIDs returns the values of a statement's single integer column, in order.
func (c *session) queryIDs(ctx context.Context, q statement, args ...Arg) (ids []int64, err error) {
	err = c.each(ctx, q, args, func(rows *sql.Rows) error {
		ids = append(ids, 0)
		return rows.Scan(&ids[len(ids)-1])
	})
	return ids, err
}

// errConflict makes write roll back and retry the transaction.
var errConflict = errors.New("rows were modified concurrently")

// transact runs fn in one transaction. The unknown result is true if the commit returned an error
// but may have taken effect (D8).
func (s *Store) transact(ctx context.Context, fn func(c *session) (txAction, error)) (unknown bool, err error) {
	conn, err := s.acquire(ctx)
	if err != nil {
		return false, err
	}
	ended := false
	defer func() {
		if !ended { // also on panic: the connection's next user could commit the open transaction
			Discard(conn)
		}
		_ = conn.Close()
	}()
	tx, err := s.engine.Begin(ctx, conn)
	if err != nil {
		return false, err
	}
	v, err := fn(&session{s: s, q: tx})
	if err == nil {
		err = ctx.Err()
	}
	if err != nil || v == rollback {
		cleanupCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), rollbackTimeout)
		defer cancel()
		ended = tx.Rollback(cleanupCtx) == nil
		s.discardIfUnavailable(conn, err)
		return false, err
	}
	if err := tx.Commit(ctx); err != nil {
		cleanupCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), rollbackTimeout)
		defer cancel()
		_ = tx.Rollback(cleanupCtx)
		return !s.engine.Errors.RolledBack(err), err
	}
	ended = true
	return false, nil
}

// connectError wraps a failure to get a connection. No statement was sent.
type connectError struct{ err error }

func (e *connectError) Error() string { return e.err.Error() }
func (e *connectError) Unwrap() error { return e.err }

func (s *Store) acquire(ctx context.Context) (*sql.Conn, error) {
	conn, err := s.db.Conn(ctx)
	if err != nil {
		return nil, &connectError{err: err}
	}
	return conn, nil
}

// Discard makes the pool close conn. Use it if conn may still hold a transaction or a lock.
func Discard(conn *sql.Conn) {
	_ = conn.Raw(func(any) error { return driver.ErrBadConn })
}

// discardIfUnavailable closes a connection to a database that cannot serve. After a failover, the
// old primary may still respond but reject writes, while a new connection reaches the new primary.
func (s *Store) discardIfUnavailable(conn *sql.Conn, err error) {
	if err != nil && s.engine.Errors.Unavailable(err) {
		Discard(conn)
	}
}

// broken reports whether an established connection failed.
func (s *Store) broken(err error) bool {
	_, connecting := errors.AsType[*connectError](err)
	return !connecting && (errors.Is(err, driver.ErrBadConn) || errors.Is(err, sql.ErrConnDone) || isNetError(err) ||
		s.engine.Errors.Broken(err))
}
