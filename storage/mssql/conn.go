package mssql

import (
	"context"
	"database/sql/driver"
	"fmt"
	"sync"
	"time"

	mssqldb "github.com/microsoft/go-mssqldb"
)

// cancelGrace is how long the database has to acknowledge a cancellation before the socket is
// closed. Without this limit, the driver blocks the caller for 5 s on an unresponsive network.
const cancelGrace = time.Second

// watchedConn wraps a driver connection. It closes the socket if a cancellation is not acknowledged
// in time, and detects a closed socket before reuse.
type watchedConn struct {
	*mssqldb.Conn

	abort func()
	alive func() bool
}

var (
	_ driver.ConnPrepareContext = (*watchedConn)(nil)
	_ driver.ConnBeginTx        = (*watchedConn)(nil)
	_ driver.NamedValueChecker  = (*watchedConn)(nil)
	_ driver.SessionResetter    = (*watchedConn)(nil)
	_ driver.Validator          = (*watchedConn)(nil)
)

// ResetSession implements driver.SessionResetter. It makes the pool transparently replace a
// connection that was closed while idle, for example by a failover.
func (l *watchedConn) ResetSession(ctx context.Context) error {
	if !l.alive() {
		return driver.ErrBadConn
	}
	return l.Conn.ResetSession(ctx)
}

// watch closes the socket if ctx ends and the current request does not then finish within
// cancelGrace. The caller must call done when the request finishes.
func (l *watchedConn) watch(ctx context.Context) (done func()) {
	ended := make(chan struct{})
	stop := context.AfterFunc(ctx, func() {
		grace := time.NewTimer(cancelGrace)
		defer grace.Stop()
		select {
		case <-ended:
		case <-grace.C:
			l.abort()
		}
	})

	return sync.OnceFunc(func() {
		stop()
		close(ended)
	})
}

// PrepareContext implements driver.ConnPrepareContext. database/sql calls it for every statement,
// so every statement is wrapped in a watchedStmt.
func (l *watchedConn) PrepareContext(ctx context.Context, query string) (driver.Stmt, error) {
	s, err := l.Conn.PrepareContext(ctx, query)
	if err != nil {
		return nil, err
	}

	inner, ok := s.(*mssqldb.Stmt)
	if !ok {
		return nil, fmt.Errorf("unexpected driver statement type %T", s)
	}
	return &watchedStmt{Stmt: inner, conn: l}, nil
}

// BeginTx implements driver.ConnBeginTx.
func (l *watchedConn) BeginTx(ctx context.Context, o driver.TxOptions) (driver.Tx, error) {
	defer l.watch(ctx)()
	tx, err := l.Conn.BeginTx(ctx, o)
	if err != nil {
		return nil, err
	}
	return &watchedTx{tx: tx, conn: l, ctx: ctx}, nil
}

// watchedTx wraps a transaction. Once the context passed to BeginTx ends, Commit or Rollback must
// finish within cancelGrace, or the socket is closed.
type watchedTx struct {
	tx   driver.Tx
	conn *watchedConn
	ctx  context.Context //nolint:containedctx // driver.Tx methods take no context.
}

// Commit implements driver.Tx.
func (e *watchedTx) Commit() error {
	defer e.conn.watch(e.ctx)()
	return e.tx.Commit()
}

// Rollback implements driver.Tx.
func (e *watchedTx) Rollback() error {
	defer e.conn.watch(e.ctx)()
	return e.tx.Rollback()
}

// watchedStmt wraps a statement. Once a call's context ends, the call must finish within
// cancelGrace, or the socket is closed.
type watchedStmt struct {
	*mssqldb.Stmt

	conn *watchedConn
}

var (
	_ driver.StmtExecContext  = (*watchedStmt)(nil)
	_ driver.StmtQueryContext = (*watchedStmt)(nil)
)

// ExecContext implements driver.StmtExecContext.
func (r *watchedStmt) ExecContext(ctx context.Context, args []driver.NamedValue) (driver.Result, error) {
	defer r.conn.watch(ctx)()
	return r.Stmt.ExecContext(ctx, args)
}

// QueryContext implements driver.StmtQueryContext. It watches ctx for cancellation until the rows
// are closed.
func (r *watchedStmt) QueryContext(ctx context.Context, args []driver.NamedValue) (driver.Rows, error) {
	done := r.conn.watch(ctx)
	found, err := r.Stmt.QueryContext(ctx, args)
	if err != nil {
		done()
		return nil, err
	}

	inner, ok := found.(*mssqldb.Rows)
	if !ok {
		done()
		return nil, fmt.Errorf("unexpected driver rows type %T", found)
	}
	return &watchedRows{Rows: inner, done: done}, nil
}

// watchedRows stops watching the query's context when the rows are closed.
type watchedRows struct {
	*mssqldb.Rows

	done func()
}

var _ driver.RowsNextResultSet = (*watchedRows)(nil)

// Close implements driver.Rows.
func (r *watchedRows) Close() error {
	defer r.done()
	return r.Rows.Close()
}
