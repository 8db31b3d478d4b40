package sqlite

import (
	"context"
	"errors"
	"fmt"
	"time"

	driversqlite "modernc.org/sqlite"
	sqlite3 "modernc.org/sqlite/lib"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
	"github.com/queuebox/queuebox/storage/internal/sqlengine"
)

const (
	// sweepRows limits the messages or ordering keys in one transaction of a sweep.
	sweepRows = 100
	// maintenancePause separates maintenance transactions. It exceeds the longest lock polling
	// interval (1.5 * maxBusyPause), so that other processes can take the write lock.
	maintenancePause = 5 * time.Millisecond
)

// shared lists the methods that Store gets from package sqlengine.
type shared interface {
	storage.Messages
	storage.Queues
	storage.Inspector
	storage.Operator
	storage.Batches
	storage.Maintenance
	storage.Notifier
	storage.Records
	Now(ctx context.Context) (time.Time, error)
	Ingest(ctx context.Context, p storage.IngestParams) (storage.IngestResult, error)
	ListIncoming(ctx context.Context, f storage.IncomingFilter) ([]storage.Incoming, error)
	CountRefused(ctx context.Context) (map[string]int64, error)
	ResolveRefused(ctx context.Context, p storage.RefusedParams) (storage.RefusedResult, error)
	ApplyMarks(ctx context.Context, p storage.ApplyMarksParams) (storage.ApplyMarksResult, error)
}

func newShared(r sqlengine.Runner, cfg Config) *sqlengine.Store {
	return sqlengine.NewWithRunner("sqlite", r, values{}, sqlengine.Limits{
		SweepRows: sweepRows,
		Pause:     maintenancePause,
		// A waiting completion occupies no connection, and those that wait together share a commit.
		Completions: groupCalls,
		// Cancel and Revoke take the write lock twice for a message with an ordering key. Allow a
		// full BusyTimeout for each wait.
		MessageWait: 2*cfg.BusyTimeout + core.MaxRowWait,
		// See claim_lease in queries/native.sql.
		MoveBeforeLease: true,
	}, cfg.Logger)
}

// runner implements sqlengine.Runner with the store's readers and its single writer.
type runner struct{ s *Store }

func (r runner) Read(ctx context.Context, op string, fn func(sqlengine.Conn) error) error {
	return r.s.read(ctx, op, func(c *session) error { return fn(&engineConn{s: r.s, c: c}) })
}

func (r runner) Write(ctx context.Context, op string, kind sqlengine.TxKind, fn sqlengine.TxFunc) error {
	write := r.s.write
	if kind == sqlengine.TxBulk {
		write = r.s.writeAlone
	}
	body := func(txCtx context.Context, c *session) (txAction, error) {
		conn := &engineConn{s: r.s, c: c, writing: true}
		keep, err := fn(conn)
		if err == nil && keep && kind == sqlengine.TxEnqueue {
			err = r.s.admit(txCtx, c, conn.inserted)
		}
		return txAction(keep), err
	}
	return core.RunTx(ctx, func(bool) error { return write(ctx, op, body) }, func(err error) core.Failure {
		switch {
		case errors.Is(err, sqlengine.ErrConflict): // a lease expired between two statements
			return core.Conflict
		case isFull(err) && kind != sqlengine.TxEnqueue: // Store.onDiskFull may have freed space
			return core.Interrupted
		}
		return core.Final
	})
}

// Duplicate recognizes a claim id that another write recorded after the claim's first read.
func (runner) Duplicate(err error) bool {
	e, ok := errors.AsType[*driversqlite.Error](err)
	return ok && e.Code() == sqlite3.SQLITE_CONSTRAINT_UNIQUE
}

// RowLocked returns false, because SQLite has no row locks.
func (runner) RowLocked(error) bool { return false }

// engineConn implements sqlengine.Conn. It ignores cancellation in a write transaction, because
// interrupting a statement could roll back other callers' writes in the same transaction.
type engineConn struct {
	s       *Store
	c       *session
	writing bool
	// inserted estimates the disk space that the inserted messages will need, in bytes.
	inserted int64
}

func (e *engineConn) Exec(ctx context.Context, name string, args []sqlengine.Arg) (n int64, err error) {
	err = e.run(name, args, func(text string, args []any) (err error) {
		n, err = e.c.exec(context.WithoutCancel(ctx), text, args...)
		return err
	})
	return n, err
}

func (e *engineConn) Query(ctx context.Context, name string, args []sqlengine.Arg, fn func(sqlengine.Row) error) error {
	if e.writing {
		ctx = context.WithoutCancel(ctx)
	}
	return e.run(name, args, func(text string, args []any) error {
		return e.c.each(ctx, text, args, func(r *row) error { return fn(r) })
	})
}

// run calls fn with the text and the positional arguments of the named statement.
func (e *engineConn) run(name string, args []sqlengine.Arg, fn func(text string, args []any) error) error {
	q, ok := e.s.queries[name]
	if !ok {
		return fmt.Errorf("the engine has no statement %s", name)
	}
	bound := q.Bind(args)
	for i, v := range bound {
		if list, ok := v.(sqlengine.List); ok {
			handle := lists.add(list)
			defer lists.remove(handle)
			bound[i] = handle
		}
	}
	if err := fn(q.Text, bound); err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	return nil
}

func (e *engineConn) Insert(ctx context.Context, rows []sqlengine.MessageRow) ([]int64, error) {
	var last int64
	count := []sqlengine.Arg{{Name: "count", Value: len(rows)}}
	if err := e.Query(ctx, "message_ids", count, func(r sqlengine.Row) error { return r.Scan(&last) }); err != nil {
		return nil, err
	}
	if last == 0 {
		return nil, fmt.Errorf("%w: the message_sequence table is empty", storage.ErrSchema)
	}
	ids := make([]int64, len(rows))
	list := make(sqlengine.List, len(rows))
	for i := range rows {
		ids[i] = last - int64(len(rows)-1-i)
		list[i] = insertRow(ids[i], &rows[i])
		e.inserted += rows[i].WireBytes + messageGrowth
	}
	if _, err := e.Exec(ctx, "message_insert", []sqlengine.Arg{{Name: "list", Value: list}}); err != nil {
		return nil, err
	}
	return ids, nil
}

// insertRow returns the values of the inserted_columns fragment.
func insertRow(id int64, m *sqlengine.MessageRow) []any {
	var v values
	row := append(make([]any, 0, 21),
		id, m.QueueID, m.Stage, -int64(m.Priority), v.Time(m.ReadyTime), v.Time(m.CreateTime), v.Time(m.ExpireTime),
		orNull(m.KeyID, m.KeyID != 0), orNull(m.Group.String, m.Group.Valid), orNull(m.AfterBatch, m.AfterBatch != ""), m.WaitsFor,
		m.MaxAttempts, orNull(0, m.InheritsLimit), len(m.Payload), m.WireBytes, m.IdempotencyKey, m.Payload,
	)
	for _, text := range m.Columns() {
		row = append(row, orNull(text.String, text.Valid))
	}
	return row
}
