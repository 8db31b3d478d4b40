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

// pool is the Runner for a database/sql connection pool.
type pool struct{ *Store }

// poolConn is a pooled connection or a transaction on one.
type poolConn struct {
	store *Store
	q     Querier
}

func (c poolConn) statement(q statement) (compiled, error) {
	st, ok := c.store.statements[q]
	if !ok {
		return st, fmt.Errorf("the engine has no statement %s", q)
	}
	return st, nil
}

// Exec implements Conn.
func (c poolConn) Exec(ctx context.Context, q string, args []Arg) (int64, error) {
	if c.store.engine.CountByRow {
		var n int64
		err := (&session{store: c.store, conn: c}).one(ctx, statement(q), args, &n)
		return n, err
	}

	st, err := c.statement(statement(q))
	if err != nil {
		return 0, err
	}

	res, err := c.q.ExecContext(ctx, st.text, st.bind(args)...)
	if err != nil {
		return 0, fmt.Errorf("%s: %w", q, err)
	}
	return res.RowsAffected()
}

// Query implements Conn.
func (c poolConn) Query(ctx context.Context, q string, args []Arg, fn func(Row) error) error {
	st, err := c.statement(statement(q))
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

// Insert implements Conn.
func (c poolConn) Insert(ctx context.Context, rows []MessageRow) ([]int64, error) {
	st, err := c.statement(qMessageInsert)
	if err != nil {
		return nil, err
	}
	return c.store.engine.Insert(ctx, c.q, Statement{Text: st.text, Bind: st.bind}, rows)
}

// querier returns the session's database/sql connection, or nil if the store was created by
// NewWithRunner.
func (c *session) querier() Querier {
	conn, _ := c.conn.(poolConn)
	return conn.q
}

// Duplicate implements Runner.
func (s pool) Duplicate(err error) bool { return s.engine.Errors.Duplicate(err) }

// RowLocked implements Runner.
func (s pool) RowLocked(err error) bool { return s.engine.Errors.LockTimeout(err) }

// Read implements Runner in autocommit mode. It retries once after a broken connection or a
// retryable error such as a deadlock.
func (s pool) Read(ctx context.Context, op string, fn func(Conn) error) error {
	run := func() error {
		conn, err := s.acquire(ctx)
		if err != nil {
			return err
		}
		defer func() { _ = conn.Close() }()
		err = fn(poolConn{s.Store, conn})
		s.discardIfUnavailable(conn, err)
		return err
	}

	err := run()
	if err != nil && ctx.Err() == nil && (s.broken(err) || s.engine.Errors.Retryable(err)) {
		err = run()
	}
	return s.classify(op, err, false)
}

// Write implements Runner.
func (s pool) Write(ctx context.Context, op string, _ TxKind, fn TxFunc) error {
	return s.retry(ctx, op, func() (unknown bool, err error) { return s.transact(ctx, fn) })
}

// autocommit runs prepare, which only reads, and then apply, which sends at most one atomic write.
// This saves the BEGIN and COMMIT round trips. Both functions may be retried.
func (s *Store) autocommit(ctx context.Context, op string, prepare, apply func(c *session) error) error {
	return s.retry(ctx, op, func() (unknown bool, err error) {
		conn, err := s.acquireWriter(ctx)
		if err != nil {
			return false, err
		}
		defer func() { _ = conn.Close() }()

		c := &session{store: s, conn: poolConn{s, conn}}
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

// retry runs a transaction and retries it after a conflict or a broken connection, unless it may
// have committed (D8).
func (s *Store) retry(ctx context.Context, op string, run func() (unknown bool, err error)) error {
	unknown := false
	err := core.RunTx(ctx, func(bool) (err error) {
		unknown, err = run()
		return err
	}, func(err error) core.Failure {
		switch {
		case unknown:
		case errors.Is(err, ErrConflict), s.engine.Errors.Retryable(err):
			return core.Conflict
		case s.broken(err):
			return core.Interrupted
		}
		return core.Final
	})
	return s.classify(op, err, unknown)
}

// transact runs fn in one transaction. unknown reports that a failed commit may have taken effect
// (D8).
func (s *Store) transact(ctx context.Context, fn TxFunc) (unknown bool, err error) {
	conn, err := s.acquireWriter(ctx)
	if err != nil {
		return false, err
	}

	ended := false
	defer func() {
		// Discard the connection if its transaction may still be open, for example after a panic.
		// Otherwise the connection's next user could commit that transaction.
		if !ended {
			Discard(conn)
		}
		_ = conn.Close()
	}()

	tx, err := s.engine.Begin(ctx, conn)
	if err != nil {
		return false, err
	}

	keep, err := fn(poolConn{s, tx})
	if err == nil {
		err = ctx.Err()
	}
	if err != nil || !keep {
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
	conn, err := s.conns.Acquire(ctx)
	if err != nil {
		return nil, &connectError{err: err}
	}
	return conn, nil
}

// Discard makes the pool close conn. Use it if conn may still hold a transaction or a lock.
func Discard(conn *sql.Conn) {
	_ = conn.Raw(func(any) error { return driver.ErrBadConn })
}

// discardIfUnavailable closes conn if err shows that the database is unavailable. After a failover,
// the old primary may still respond but reject writes, while a new connection reaches the new
// primary. If the database is read-only, the pool's idle connections are closed too.
func (s *Store) discardIfUnavailable(conn *sql.Conn, err error) {
	if err != nil && s.engine.Errors.Unavailable(err) {
		Discard(conn)
		if s.engine.Errors.ReadOnly(err) {
			s.closeIdle()
		}
	}
}

// broken reports whether an established connection failed.
func (s *Store) broken(err error) bool {
	_, connecting := errors.AsType[*connectError](err)
	return !connecting && (errors.Is(err, driver.ErrBadConn) || errors.Is(err, sql.ErrConnDone) || isNetError(err) ||
		s.engine.Errors.Broken(err))
}
