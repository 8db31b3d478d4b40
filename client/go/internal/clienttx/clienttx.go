// Package clienttx contains the driver-independent logic shared by pgxtx and sqltx. It settles a
// claim inside an application's transaction (E12). It also implements RunRowLock and
// RunAdvisoryLock, the workers that hold a database lock while a handler runs.
package clienttx

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"strconv"
	"strings"
	"time"

	queuebox "github.com/queuebox/queuebox/client/go"
)

// maxAttempts is the maximum number of times that Settle runs a transaction. Settle reruns it after
// a conflict, or after a COMMIT whose outcome is unknown.
const maxAttempts = 10

// Row describes how a claim was settled. The SQL statements that complete, retry or dead-letter a
// message return it, and so does the TransactionSQL.Outcome query.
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
	// Work runs the application's callback in the transaction.
	Work(ctx context.Context) error
	Commit(ctx context.Context) error
	Rollback(ctx context.Context) error
}

// DB begins transactions and classifies driver errors.
type DB interface {
	Begin(ctx context.Context) (Tx, error)
	// Retryable reports whether rerunning the transaction may succeed after err.
	Retryable(err error) bool
	// RolledBack reports whether a COMMIT error proves that nothing was committed.
	RolledBack(err error) bool
}

// Mark describes the SQL statement that settles a claim by recording the outcome in the message's
// row. Statement selects the SQL text. The statement's first two arguments are always the message
// ID and claim token; Args holds the rest.
type Mark struct {
	Statement func(queuebox.TransactionSQL) string
	Args      []any
	// completes is true if the Mark was created by Complete. In that case, result is the argument
	// of Complete.
	completes bool
	result    []byte
}

// Complete returns a Mark that describes the SQL statement to complete a message and store result.
// If result is nil, Settle stores the value from queuebox.Queue.SetResult instead. When given this
// Mark, Settle also enqueues the messages added with queuebox.Queue.FollowUp.
func Complete(result []byte) Mark {
	return Mark{Statement: func(s queuebox.TransactionSQL) string { return s.Complete }, completes: true, result: result}
}

// Settle stops lease renewal, then runs the settlement statement m and the application's callback
// in one transaction. The statement runs first and locks the message row, so no other worker can
// claim the message during the callback. If the claim is no longer valid, Settle returns
// ErrClaimLost and commits nothing.
func Settle(ctx context.Context, db DB, h *queuebox.Handle, m Mark, notify bool) (queuebox.Settled, error) {
	s, err := h.Detach()
	if err != nil {
		return queuebox.Settled{}, err
	}
	// Resume lease renewal if the callback panics, or if Settle fails before it begins a transaction.
	// This call does nothing if s.Settled, s.Lost, s.Unknown or s.Resume has already been called.
	defer s.Resume()
	sql, err := s.Client().TransactionSQL(ctx, s.Queue())
	if err != nil {
		return queuebox.Settled{}, err
	}
	r := run{db: db, s: s, sql: sql, mark: m, notify: notify}
	if m.completes {
		if err := r.prepareCompletion(ctx); err != nil {
			return queuebox.Settled{}, err
		}
	}
	return r.settle(ctx)
}

type statement struct {
	sql  string
	args []any
}

type run struct {
	db     DB
	s      *queuebox.DetachedClaim
	sql    queuebox.TransactionSQL
	mark   Mark
	notify bool
	// followUps holds the statements that enqueue the messages added with queuebox.Queue.FollowUp,
	// and the statements that notify the QueueBox servers of those messages.
	followUps []statement
	// commitErr is set once a COMMIT has failed with an unknown outcome.
	commitErr error
}

// prepareCompletion sets the result argument of the completion statement and builds the statements
// that enqueue the follow-up messages. It runs before the transaction begins, so that no database
// lock is held while it fetches SQL from the QueueBox server.
func (r *run) prepareCompletion(ctx context.Context) error {
	result, followUps := r.s.Output()
	if r.mark.result != nil {
		result = r.mark.result
	}
	r.mark.Args = []any{nil} // an untyped nil is NULL with every driver
	if result != nil {
		r.mark.Args[0] = result
	}
	notified := map[string]bool{r.s.Queue(): true}
	for _, f := range followUps {
		sql, err := r.s.Client().TransactionSQL(ctx, f.Queue)
		if err != nil {
			return err
		}
		args, err := EnqueueArgs(sql.Dialect, f.Queue, &f.NewMessage)
		if err != nil {
			return err
		}
		r.followUps = append(r.followUps, statement{sql.Enqueue, args})
		if r.notify && sql.Notify != "" && !notified[f.Queue] {
			notified[f.Queue] = true
			r.followUps = append(r.followUps, statement{sql: sql.Notify})
		}
	}
	return nil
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
			// The settlement statement matched no row, so either the earlier, unconfirmed COMMIT
			// succeeded or the claim is lost. Read the recorded outcome to find out which.
			if row, err = r.outcome(ctx); err == nil && row == nil {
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
		retry := r.commitErr != nil || r.db.Retryable(err)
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

// once runs the transaction without retrying. It returns nil, nil if the settlement statement
// matched no row.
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
	args := append([]any{r.s.MessageID(), r.s.Token()}, r.mark.Args...)
	row, err = queryRow(ctx, tx, r.mark.Statement(r.sql), args...)
	if err != nil || row == nil {
		return nil, err
	}
	if err := tx.Work(ctx); err != nil {
		return nil, err
	}
	for _, s := range r.followUps {
		if err := tx.Exec(ctx, s.sql, s.args...); err != nil {
			return nil, err
		}
	}
	if r.notify && r.sql.Notify != "" {
		if err := tx.Exec(ctx, r.sql.Notify); err != nil {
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

// outcome reads the claim's recorded outcome in a separate transaction.
func (r *run) outcome(ctx context.Context) (*Row, error) {
	tx, err := r.db.Begin(ctx)
	if err != nil {
		return nil, err
	}
	defer func() { _ = tx.Rollback(context.WithoutCancel(ctx)) }()
	return queryRow(ctx, tx, r.sql.Outcome, r.s.MessageID(), r.s.Token())
}

// cleanupTimeout is the timeout for statements, such as ROLLBACK, that must run even if the
// caller's context is done.
const cleanupTimeout = 5 * time.Second

func rollback(ctx context.Context, tx Tx) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
	defer cancel()
	_ = tx.Rollback(ctx)
}

// queryRow runs a statement that returns at most one Row. It returns nil, nil if there is none.
func queryRow(ctx context.Context, tx Tx, sql string, args ...any) (*Row, error) {
	var row Row
	found, err := tx.Scan(ctx, sql, args, &row.Outcome, &row.DeadReason, timestamp{&row.SettleTime}, timestamp{&row.AvailableTime})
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

// Milliseconds converts a delay to a statement argument in milliseconds, rounding up. Zero becomes
// NULL, which makes the statement use its default delay.
func Milliseconds(d time.Duration) any {
	if d == 0 {
		return nil
	}
	return (min(max(d, 0), math.MaxInt64-time.Millisecond) + time.Millisecond - 1).Milliseconds()
}

// ErrorText converts an error text to a statement argument. It removes NUL bytes and replaces
// invalid UTF-8, because the database would reject them (S9).
func ErrorText(s string) string {
	return strings.ToValidUTF8(strings.ReplaceAll(s, "\x00", ""), "\uFFFD")
}

// EnqueueArgs returns the arguments of the enqueue statement for m.
func EnqueueArgs(dialect, queue string, m *queuebox.NewMessage) ([]any, error) {
	if err := m.Validate(queue); err != nil {
		return nil, err
	}
	if len(m.Metadata) > 0 {
		return nil, errors.New("client transactions do not support Metadata; leave it unset or use Attributes")
	}
	var attributes any
	if m.Attributes != nil {
		raw, err := json.Marshal(m.Attributes)
		if err != nil {
			return nil, err
		}
		attributes = string(raw)
	}
	payload := m.Payload
	if payload == nil {
		payload = []byte{} // Drivers send a nil slice as NULL.
	}
	return []any{
		payload, m.ContentType, attributes, m.IdempotencyKey, m.OrderingKey, m.Priority,
		Milliseconds(m.Delay), timeArg(dialect, m.AvailableTime), m.MaxAttempts, timeArg(dialect, m.ExpireTime),
	}, nil
}

// timeArg converts t to a statement argument: a timestamptz on PostgreSQL, and Unix milliseconds on
// other engines, whose drivers handle time zones inconsistently.
func timeArg(dialect string, t time.Time) any {
	switch {
	case t.IsZero():
		return nil
	case dialect == "postgres":
		return t
	default:
		return t.UnixMilli()
	}
}
