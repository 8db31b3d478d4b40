// Package clienttx contains the driver-independent logic shared by pgxtx and sqltx. It enqueues and
// settles messages inside an application's transaction (E12). It also implements RunRowLock and
// RunAdvisoryLock, the workers that hold a database lock while a handler runs.
package clienttx

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"time"

	queuebox "github.com/queuebox/queuebox/client/go"
)

// maxAttempts is the maximum number of times that Settle runs a transaction. Settle reruns it after
// a conflict, or after a COMMIT whose outcome is unknown.
const maxAttempts = 10

// Row describes how a claim was settled. It is the outcome row of the SQL interface.
type Row struct {
	Outcome, DeadReason string
	SettleTime          time.Time
	AvailableTime       time.Time
}

// Tx is a driver-independent database transaction. Packages pgxtx and sqltx implement it.
type Tx interface {
	// Scan runs a statement that returns at most one row, and reports whether it copied a row to dest.
	Scan(ctx context.Context, sql string, args []any, dest ...any) (bool, error)
	// Exec runs a statement and discards its result.
	Exec(ctx context.Context, sql string, args ...any) error
	// HasWork reports whether the application has passed a callback.
	HasWork() bool
	// Work runs that callback in the transaction.
	Work(ctx context.Context) error
	Commit(ctx context.Context) error
	Rollback(ctx context.Context) error
}

// DB begins transactions and classifies driver errors.
type DB interface {
	Begin(ctx context.Context) (Tx, error)
	// RolledBack reports whether a COMMIT error proves that nothing was committed.
	RolledBack(err error) bool
}

// Settle stops lease renewal, then runs the settlement statement m and the application's callback
// in one transaction. The statement runs first and locks the message row, so no other worker can
// claim the message during the callback. If the claim is no longer valid, Settle returns
// ErrClaimLost and commits nothing.
func Settle(ctx context.Context, db DB, schema Schema, h *queuebox.Handle, m Mark) (queuebox.Settled, error) {
	if IsFake(h) {
		return SettleFake(ctx, h, m, func(ctx context.Context) error { return commitWork(ctx, db) })
	}
	if err := schema.check(m.action); err != nil {
		return queuebox.Settled{}, err
	}
	ctx = SettleContext(ctx)
	s, err := Detach(h)
	if err != nil {
		return queuebox.Settled{}, err
	}
	// Resume lease renewal if the callback panics. This does nothing once a result is reported.
	defer s.Resume()
	r := run{db: db, schema: schema, s: s, claim: claim{s.Queue(), s.MessageID(), s.Token()}, mark: m}
	if m.action == actionComplete {
		r.mark.result, r.followUps = s.Output()
	}
	return r.settle(ctx)
}

type run struct {
	db        DB
	schema    Schema
	s         DetachedClaim
	claim     claim
	mark      Mark
	followUps []queuebox.FollowUp
	// commitErr is set once a COMMIT has failed with an unknown outcome.
	commitErr error
}

func (r *run) settle(ctx context.Context) (queuebox.Settled, error) {
	for try := 1; ; try++ {
		row, err := r.once(ctx)
		switch {
		case err == nil && row != nil:
			r.s.Settled()
			return settledOf(row), nil
		case err == nil && r.commitErr == nil:
			return queuebox.Settled{}, r.s.Lost()
		case err == nil:
			// The claim is no longer valid, so either the earlier, unconfirmed COMMIT succeeded or
			// the claim is lost. Read the recorded outcome to find out which.
			row, err = transact(ctx, r.db, func(tx Tx) (*Row, error) { return queryRow(ctx, tx, r.schema.outcome(r.claim)) })
			if err == nil && row == nil {
				return queuebox.Settled{}, r.s.Lost()
			}
			if err == nil {
				r.s.Settled()
				out := settledOf(row)
				out.AlreadySettled = true
				return out, nil
			}
		}

		if _, unknown := errors.AsType[*unknownError](err); unknown {
			r.commitErr = err
		}
		retry := r.commitErr != nil || retryable(err)
		if !retry || try == maxAttempts || !pause(ctx, try) {
			if r.commitErr != nil {
				r.s.Unknown(err)
				return queuebox.Settled{}, fmt.Errorf("queuebox: client transaction: %w: %w", queuebox.ErrOutcomeUnknown, err)
			}
			r.s.Resume()
			return queuebox.Settled{}, err
		}
	}
}

// unknownError wraps the error from a COMMIT that may have succeeded.
type unknownError struct{ err error }

func (e *unknownError) Error() string { return "commit: " + e.err.Error() }
func (e *unknownError) Unwrap() error { return e.err }

// once runs the transaction without retrying. It returns nil, nil if the claim is not valid.
func (r *run) once(ctx context.Context) (row *Row, err error) {
	tx, err := r.db.Begin(ctx)
	if err != nil {
		return nil, err
	}
	done := false
	defer func() {
		if !done {
			rollback(ctx, tx) // this also runs if the callback panics
		}
	}()

	row, err = r.schema.mark(ctx, tx, r.claim, r.mark)
	if err != nil || row == nil {
		return nil, err
	}

	if tx.HasWork() {
		if err := r.schema.guard(ctx, tx, func() error { return tx.Work(ctx) }); err != nil {
			return nil, err
		}
	}

	for i := range r.followUps {
		f := &r.followUps[i]
		if _, err := queuebox.EnqueueTx(ctx, Outbox{r.schema, each(tx)}, r.s.Client().Tracer(), f.Queue, f.NewMessage); err != nil {
			return nil, err
		}
	}

	err = tx.Commit(ctx)
	done = err == nil
	if err != nil && !r.db.RolledBack(err) {
		return nil, &unknownError{err: err}
	}
	if err != nil {
		return nil, err
	}
	return row, nil
}

// transact runs f in a transaction of its own, and rolls that back unless f commits it.
func transact[T any](ctx context.Context, db DB, f func(Tx) (T, error)) (result T, err error) {
	tx, err := db.Begin(ctx)
	if err != nil {
		return result, err
	}
	defer rollback(ctx, tx)
	return f(tx)
}

// guard runs the application's callback, and fails if that ended tx (K17). The database enforces
// this, because a *sql.Tx cannot be wrapped and no wrapper would see a COMMIT in SQL.
func (s Schema) guard(ctx context.Context, tx Tx, callback func() error) error {
	before, after := "SAVEPOINT queuebox_guard", "RELEASE SAVEPOINT queuebox_guard"
	switch s.Dialect {
	case Postgres:
		// COMMIT evaluates an open WITH HOLD cursor, so this one turns it into a rollback. Without
		// concat, the cast would fail at once.
		before, after = "DECLARE queuebox_guard CURSOR WITH HOLD FOR SELECT CAST(concat("+
			"'queuebox: a callback must not commit its transaction; return nil instead') AS boolean)", "CLOSE queuebox_guard"
	case SQLServer:
		before, after = "SAVE TRANSACTION queuebox_guard", "SAVE TRANSACTION queuebox_guard"
	}
	if err := tx.Exec(ctx, before); err != nil {
		return err
	}
	if err := callback(); err != nil {
		return err
	}
	if err := tx.Exec(ctx, after); err != nil {
		return fmt.Errorf("queuebox: the transaction ended early; a callback must not commit it, roll it back or ignore its errors: %w", err)
	}
	return nil
}

// cleanupTimeout is the timeout for statements, such as ROLLBACK, that must run even if the
// caller's context is done.
const cleanupTimeout = 5 * time.Second

func rollback(ctx context.Context, tx Tx) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
	defer cancel()
	_ = tx.Rollback(ctx)
}

// mark settles a claim in tx. It returns nil, nil if the claim is not valid; the caller must then
// roll back.
func (s Schema) mark(ctx context.Context, tx Tx, c claim, m Mark) (row *Row, err error) {
	statement := s.settle(c, m)
	if s.Dialect == SQLite {
		err = tx.Exec(ctx, statement.SQL, statement.Args...)
		statement = s.outcome(c)
	}
	if err == nil {
		row, err = queryRow(ctx, tx, statement)
	}
	if s.claimLost(err) {
		return nil, nil //nolint:nilnil // no row means a lost claim, as on MySQL and SQL Server
	}
	return row, s.translate(m.action, err)
}

// each returns an Executor that runs one statement at a time in tx.
func each(tx Tx) Executor {
	return func(ctx context.Context, statements []Statement) error {
		for _, s := range statements {
			if err := tx.Exec(ctx, s.SQL, s.Args...); err != nil {
				return err
			}
		}
		return nil
	}
}

// queryRow runs a statement that returns at most one Row. It returns nil, nil if there is none.
func queryRow(ctx context.Context, tx Tx, s Statement) (*Row, error) {
	var row Row
	found, err := tx.Scan(ctx, s.SQL, s.Args, &row.Outcome, &row.DeadReason, timestamp{&row.SettleTime}, timestamp{&row.AvailableTime})
	if !found {
		return nil, err
	}
	return &row, nil
}

// timestamp is a sql.Scanner for a time column. Depending on the database, the value is a native
// timestamp or Unix milliseconds.
type timestamp struct{ dest *time.Time }

// Scan implements sql.Scanner.
func (t timestamp) Scan(v any) error {
	switch v := v.(type) {
	case nil:
	case time.Time:
		*t.dest = v.UTC()
	case int64:
		*t.dest = time.UnixMilli(v).UTC()
	case []byte:
		ms, err := strconv.ParseInt(string(v), 10, 64)
		if err != nil {
			return fmt.Errorf("scan timestamp: %w", err)
		}
		*t.dest = time.UnixMilli(ms).UTC()
	default:
		return fmt.Errorf("scan timestamp: unsupported type %T", v)
	}
	return nil
}

func settledOf(row *Row) queuebox.Settled {
	out := queuebox.Settled{Outcome: queuebox.Outcome(row.Outcome), AvailableTime: row.AvailableTime}
	if out.Outcome == queuebox.OutcomeCompleted {
		out.CompleteTime = row.SettleTime
	}
	return out
}

// pause sleeps with jittered linear backoff. It returns false if ctx is done first.
func pause(ctx context.Context, try int) bool {
	return sleep(ctx, min(time.Duration(try)*10*time.Millisecond, 200*time.Millisecond))
}

func jittered(d time.Duration) time.Duration {
	return d/2 + rand.N(d) //nolint:gosec // jitter is not security sensitive
}

// sleep waits for a random time between d/2 and 3d/2. It returns false if ctx is done first.
func sleep(ctx context.Context, d time.Duration) bool {
	timer := time.NewTimer(jittered(d))
	defer timer.Stop()
	select {
	case <-timer.C:
		return true
	case <-ctx.Done():
		return false
	}
}

// SettleContext returns the context for a settlement. It ignores that a message's cancellation (S14)
// or the worker's shutdown has ended ctx, so that finished work is still committed. Any other end of
// ctx applies, because no lease limits the application's statements.
func SettleContext(ctx context.Context) context.Context {
	if cause := context.Cause(ctx); errors.Is(cause, queuebox.ErrCancelled) || errors.Is(cause, queuebox.ErrStopped) {
		return context.WithoutCancel(ctx)
	}
	return ctx
}
