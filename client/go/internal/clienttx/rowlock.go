package clienttx

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"time"

	queuebox "github.com/queuebox/queuebox/client/go"
	"github.com/queuebox/queuebox/client/go/internal/decision"
	"github.com/queuebox/queuebox/client/go/internal/private"
	"github.com/queuebox/queuebox/client/go/internal/stuck"
	"github.com/queuebox/queuebox/client/go/internal/throttle"
)

const (
	// pollInterval is the average time that RunRowLock waits before it polls an empty queue again.
	// It is also the average time by which an AdvisoryWorker first postpones a message whose
	// advisory lock is held by another handler.
	pollInterval = 250 * time.Millisecond
	// errorDelay is the average time that RunRowLock waits to poll again after a database error.
	// It is also the average time by which an AdvisoryWorker postpones a message if a database
	// error prevents it from taking the advisory lock.
	errorDelay = time.Second
	// leaseMargin is added to the handler timeout to get the lease that RunRowLock requests. If the
	// handler times out, the lease is then still valid, so the worker can record the failed
	// attempt.
	leaseMargin = 10 * time.Second
	// maxLease limits the handler timeout before RunRowLock adds leaseMargin to it. Without the
	// limit, the sum would overflow if the timeout is queuebox.NoTimeout. The database may grant a
	// shorter lease than RunRowLock requests.
	maxLease = 365 * 24 * time.Hour
	// maxAborts is how many times the transaction for one delivery attempt may fail after running
	// the handler. After that, the worker records the attempt as failed without running the handler
	// again. The value is 2 so that a single lost connection does not use up an attempt (CF3).
	maxAborts = 2
	// maxAborted limits the memory used by abortedAttempts, which is cleared when it has this many
	// entries.
	maxAborted = 1000
)

// Worker holds what row-lock and advisory-lock workers have in common.
type Worker struct {
	Client *queuebox.Client
	Config queuebox.WorkerConfig
	// PoolSize is the maximum number of database connections, or 0 if there is no limit.
	PoolSize int
	// SchemaName is the Name of the [Schema].
	SchemaName string
	// Tasks names the tasks that the handler receives, besides the messages without a task.
	Tasks []string

	schema   Schema
	sql      private.LockSQL
	aborted  abortedAttempts
	warnings throttle.Log
	stuck    *stuck.Detector // only for RunRowLock
}

// attemptKey identifies a delivery attempt in abortedAttempts. The key includes availableMs, the
// time at which the message became claimable, so that the worker ignores failures from before a
// redrive. A redrive changes that time. The attempt number alone can be the same before and after a
// redrive, because a transaction that rolls back does not advance the message's attempt count.
type attemptKey struct {
	id, task    string
	attempt     int32
	availableMs int64
}

// abortedAttempts holds the errors of row-lock transactions that failed after their handlers ran.
// Such a transaction rolls back its claim too, so the message is redelivered and the attempt is not
// counted. The worker counts these failures itself, because a message whose transaction always
// fails would otherwise be redelivered forever (CF3).
type abortedAttempts struct {
	mu   sync.Mutex
	errs map[attemptKey][]error
}

func (a *abortedAttempts) add(key attemptKey, err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.errs == nil || len(a.errs) >= maxAborted {
		a.errs = map[attemptKey][]error{}
	}
	a.errs[key] = append(a.errs[key], err)
}

// failure returns the attempt's last error if its transaction has failed maxAborts times, and
// otherwise nil.
func (a *abortedAttempts) failure(key attemptKey) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if errs := a.errs[key]; len(errs) >= maxAborts {
		return errs[len(errs)-1]
	}
	return nil
}

// prepare fills in the defaults of w.Config and fetches the queue's lock statements from the server.
func (w *Worker) prepare(ctx context.Context) (err error) {
	if w.sql, err = private.Of[clientAPI](w.Client).LockSQL(ctx, &w.Config); err != nil {
		return err
	}
	w.schema = Schema{w.sql.Dialect, w.SchemaName}
	return w.schema.check("start worker")
}

// check returns an error if the worker cannot run, for either of two reasons:
//   - statement, the SQL that takes the worker's lock, is empty. This means that the server does
//     not support that lock on this database.
//   - The connection pool is no larger than Concurrency. Each running handler holds one connection,
//     so handlers that need a second one could wait forever (CF7).
func (w *Worker) check(statement string) error {
	if statement == "" {
		return fmt.Errorf("%w: the QueueBox server does not support this kind of worker on %s; use queuebox.Worker",
			queuebox.ErrUnimplemented, w.sql.Dialect)
	}
	if w.PoolSize > 0 && w.Config.Concurrency >= w.PoolSize {
		return fmt.Errorf("%w: concurrency %d must be below the pool size %d, because each handler holds a connection",
			queuebox.ErrInvalidArgument, w.Config.Concurrency, w.PoolSize)
	}
	return nil
}

// checkTimeouts returns an error if one of the named settings lets the database close a session
// within the time that is needed (CF7). It ignores settings that the database does not have.
func (w *Worker) checkTimeouts(ctx context.Context, db DB, names string, needed time.Duration, what string) error {
	query := "SHOW VARIABLES WHERE Variable_name IN (%s) AND Value BETWEEN 1 AND %d"
	unit := time.Second
	if w.schema.Dialect == Postgres {
		query = "SELECT name, setting::bigint FROM pg_settings WHERE CASE WHEN name IN (%s) THEN setting::bigint BETWEEN 1 AND %d END"
		unit = time.Millisecond
	}
	query = fmt.Sprintf(query, names, int64(needed/unit))

	name := ""
	var value int64
	found, err := transact(ctx, db, func(tx Tx) (bool, error) { return tx.Scan(ctx, query, nil, &name, &value) })
	if found {
		return fmt.Errorf("%w: the database's %s is %v, so a running handler could lose its lock; it must exceed %s, which is %v",
			queuebox.ErrInvalidArgument, name, time.Duration(value)*unit, what, needed)
	}
	return err
}

// RunRowLock runs a row-lock worker until ctx is done. The worker claims, handles and settles each
// message in one transaction. The database argument must return a DB whose transactions use READ
// COMMITTED and whose Tx.Work method passes m to the application's handler.
func (w *Worker) RunRowLock(ctx context.Context, database func(m *queuebox.Message) DB) error {
	err := w.prepare(ctx)
	if err == nil {
		err = w.check(w.sql.Take)
	}

	if err == nil {
		needed := w.Config.HandlerTimeout
		what := "WorkerConfig.HandlerTimeout"
		if needed >= maxLease { // MySQL's wait_timeout can neither be off nor exceed this
			needed = time.Hour
			what = "the minimum for a handler without a timeout"
		}
		err = w.checkTimeouts(ctx, database(nil), "'idle_in_transaction_session_timeout', 'transaction_timeout', 'wait_timeout', "+
			"'idle_transaction_timeout', 'idle_write_transaction_timeout'", needed, what)
	}

	if err == nil {
		// Fail early if the queue is missing or has a concurrency or rate limit, or if the database
		// user lacks a privilege. With a lease of 0, the claim statement makes these checks but
		// claims nothing.
		_, err = w.takeAndHandle(ctx, database, 0)
		if err != nil && strings.Contains(err.Error(), "queue_not_found") { // the statement has no error code for this
			err = fmt.Errorf("%w: %q", queuebox.ErrQueueNotFound, w.Config.Queue)
		}
	}
	if err != nil {
		return fmt.Errorf("queuebox: start row-lock worker: %w", err)
	}

	w.stuck = stuck.NewDetector(w.Config.Concurrency, w.Config.StopTimeout, w.Config.Logger.With("queue", w.Config.Queue))
	running, interrupt := context.WithCancelCause(context.WithoutCancel(ctx))
	defer interrupt(queuebox.ErrStopped)

	var handlers sync.WaitGroup
	for range w.Config.Concurrency {
		handlers.Go(func() {
			for ctx.Err() == nil {
				again, err := w.takeAndHandle(running, database, min(w.Config.HandlerTimeout, maxLease)+leaseMargin)
				delay := pollInterval
				if err != nil && running.Err() == nil {
					// Log every error that concerns a message. Throttle the others, because in an outage
					// every goroutine meets the same one.
					if again || w.warnings.Allow("take") {
						w.Config.Logger.ErrorContext(ctx, "row-lock transaction failed; retrying", "queue", w.Config.Queue, "error", err)
					}
					delay = errorDelay
				}
				if !again {
					sleep(ctx, delay)
				}
			}
		})
	}

	<-ctx.Done()
	grace := time.AfterFunc(w.Config.StopTimeout/10*8, func() { interrupt(queuebox.ErrStopped) })
	defer grace.Stop()

	stopped := make(chan struct{})
	go func() {
		handlers.Wait()
		close(stopped)
	}()
	select {
	case <-stopped:
		return nil
	case <-time.After(w.Config.StopTimeout):
		return fmt.Errorf("%w: handlers still running after %v", queuebox.ErrStopped, w.Config.StopTimeout)
	}
}

// takeAndHandle claims, handles and settles one message in one transaction (CF1). It reports
// whether the caller should poll again at once. Even if the outcome of COMMIT is unknown, there is
// no claim to clean up: the message is either settled or was never claimed.
func (w *Worker) takeAndHandle(ctx context.Context, database func(*queuebox.Message) DB, lease time.Duration) (bool, error) {
	m := &queuebox.Message{Queue: w.Config.Queue}
	tx, err := database(m).Begin(ctx)
	if err != nil {
		return false, err
	}
	defer rollback(ctx, tx) // does nothing after a commit

	token, lease, err := w.take(ctx, tx, m, lease)
	if err != nil {
		return false, err
	}
	if token == "" {
		return false, nil
	}

	key := attemptKey{m.ID, m.Task(), m.Attempt, m.AvailableTime.UnixMilli()} // the handler may modify m
	ping, err := w.pingFor(ctx, database(m), tx)
	if err != nil {
		return false, err
	}
	if err := tx.Exec(ctx, "SAVEPOINT queuebox_handler"); err != nil {
		return false, err
	}

	if failure := cmp.Or(w.checkTask(m.Task()), w.aborted.failure(key)); failure != nil {
		err := w.commit(ctx, tx, key, token, decision.For(failure))
		return err == nil, err
	}

	// The handler must time out before the lease expires. The lease may be shorter than requested,
	// because the database caps it at the queue's max_attempt_duration_ms (R8).
	s := w.handle(ctx, tx, key.id, ping, min(w.Config.HandlerTimeout, lease-min(lease/10, leaseMargin)))
	if ctx.Err() != nil {
		return true, context.Cause(ctx) // the rollback undoes the claim, so the attempt does not count
	}

	if err = w.commit(ctx, tx, key, token, s); err == nil {
		return true, nil
	}

	if w.schema.Dialect == MySQL {
		rollback(ctx, tx)
		w.rejectCommitted(ctx, database(m), claim{w.Config.Queue, key.id, token})
	}

	// After maxAborts failures, the worker passes the error stored here to decision.For.
	// Store a plain error that wraps nothing, so that the outcome is always a retry.
	text := "the transaction failed: " + err.Error()
	if s.Text != "" {
		text = s.Text + "; " + text
	}
	w.aborted.add(key, errors.New(text))
	return true, fmt.Errorf("message %s: %s", key.id, text)
}

// checkTask returns an error if the handler must not receive the task. There is no SQL statement
// that releases a claim, so a row-lock worker retries such a message.
func (w *Worker) checkTask(task string) error {
	if task == "" || slices.Contains(w.Tasks, task) || slices.Contains(w.Tasks, queuebox.AnyTask) {
		return nil
	}
	return fmt.Errorf("no handler for task %q", task)
}

// pingFor returns a function that fails once the database has ended tx. It asks on another
// connection, because the handler may be using that of tx. If it gets no answer, it succeeds, so
// that a busy pool does not cancel handlers.
func (w *Worker) pingFor(ctx context.Context, db DB, tx Tx) (func(context.Context) error, error) {
	identify := "SELECT CAST(CONNECTION_ID() AS CHAR)"
	find := "SELECT 1 FROM information_schema.PROCESSLIST WHERE ID = ?"
	if w.schema.Dialect == Postgres {
		identify = "SELECT pg_current_xact_id()::text"
		find = "SELECT 1 WHERE pg_xact_status($1::text::xid8) = 'in progress'"
	}

	var id string
	_, err := tx.Scan(ctx, identify, nil, &id)
	return func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, pingInterval) // the settlement waits for the ping
		defer cancel()
		found, err := transact(ctx, db, func(tx Tx) (bool, error) { return tx.Scan(ctx, find, []any{id}, new(int)) })
		if err == nil && !found {
			return errors.New("its transaction has ended")
		}
		return nil
	}, err
}

// rejectCommitted dead-letters the message if its handler committed the claim, which only
// PostgreSQL can prevent. Every further attempt would commit the handler's writes again (CF1).
func (w *Worker) rejectCommitted(ctx context.Context, db DB, c claim) {
	ctx, cancel := context.WithTimeout(ctx, cleanupTimeout)
	defer cancel()
	m := DeadLetter("handler_committed", "the handler committed its transaction or ran DDL; check its writes before you redrive the message")
	_, _ = transact(ctx, db, func(tx Tx) (row *Row, err error) { // the caller reports the failed attempt
		if row, err = w.schema.mark(ctx, tx, c, m); row != nil {
			err = tx.Commit(ctx)
		}
		return row, err
	})
}

// commit settles the claim and commits. If the handler has failed, it first rolls
// back the handler's writes.
func (w *Worker) commit(ctx context.Context, tx Tx, key attemptKey, token string, s decision.Decision) error {
	id := key.id
	mark := Complete()
	if s.Action != decision.Complete {
		logger := w.Config.Logger
		if key.task != "" {
			logger = logger.With("task", key.task)
		}
		logger.WarnContext(ctx, "handler failed", "queue", w.Config.Queue, "message_id", id, "attempt", key.attempt, "error", s.Text)

		mark = Retry(s)
		if s.Action == decision.DeadLetter {
			mark = DeadLetter(s.Code, s.Text)
		}

		if err := tx.Exec(ctx, "ROLLBACK TO SAVEPOINT queuebox_handler"); err != nil {
			return err
		}
		if err := tx.Exec(ctx, releaseSavepoint); err != nil {
			return err
		}
	}

	row, err := w.schema.mark(ctx, tx, claim{w.Config.Queue, id, token}, mark)
	if err != nil {
		return err
	}
	if row == nil {
		return fmt.Errorf("%w: the handler outlasted its lease", queuebox.ErrClaimLost)
	}
	return tx.Commit(ctx)
}

// releaseSavepoint is the SQL that ends the savepoint in which the handler runs. The worker runs it
// before it settles the claim, so that a rollback to the savepoint cannot undo the settlement
// (E12).
const releaseSavepoint = "RELEASE SAVEPOINT queuebox_handler"

// take claims a message and copies it to m. It returns the claim token and the granted lease. The
// token is empty if no message was claimed.
func (w *Worker) take(ctx context.Context, tx Tx, m *queuebox.Message, lease time.Duration) (string, time.Duration, error) {
	var (
		token                string
		leaseMs              int64
		attributes, metadata []byte
	)
	found, err := tx.Scan(ctx, w.sql.Take, []any{w.Config.WorkerID, lease.Milliseconds()},
		&m.ID, &token, &leaseMs, &m.Payload, &m.ContentType, &attributes, &metadata, &m.IdempotencyKey, &m.OrderingKey,
		&m.Priority, &m.Attempt, &m.MaxAttempts, timestamp{&m.CreateTime}, timestamp{&m.AvailableTime}, timestamp{&m.ClaimTime},
		timestamp{&m.ExpireTime}, &m.LastError, &m.GroupKey, &m.BatchKey, &m.BatchQueue, &m.AfterBatch,
		&m.BatchOutcome.Completed, &m.BatchOutcome.Dead, &m.BatchOutcome.Cancelled)
	if !found {
		return "", 0, err
	}

	// Ignore decoding errors. The server stores valid JSON in both columns, so decoding fails only
	// if a column is NULL, and the map then stays nil.
	_ = json.Unmarshal(attributes, &m.Attributes)
	_ = json.Unmarshal(metadata, &m.Metadata)
	return token, time.Duration(leaseMs) * time.Millisecond, nil
}

// handle runs the application's handler. If the handler succeeds, handle releases the savepoint
// that takeAndHandle created for it.
func (w *Worker) handle(ctx context.Context, tx Tx, id string, ping func(context.Context) error, timeout time.Duration) (s decision.Decision) {
	defer func() {
		if v := recover(); v != nil {
			w.Config.Logger.ErrorContext(ctx, "handler panicked", "queue", w.Config.Queue, "stack", string(debug.Stack()))
			s = decision.For(fmt.Errorf("panic: %v", v))
		}
	}()

	limited, cancel := context.WithTimeoutCause(ctx, timeout, fmt.Errorf("%w after %v", queuebox.ErrHandlerTimeout, timeout))
	defer cancel()
	work := func(ctx context.Context) error {
		handler := w.stuck.Watch(id)
		defer handler.Returned()
		stop := context.AfterFunc(ctx, handler.Cancelled)
		defer stop()
		return tx.Work(ctx)
	}

	err := w.schema.guard(ctx, tx, func() error { return watch(limited, ping, work) })
	if cause := context.Cause(limited); errors.Is(cause, queuebox.ErrHandlerTimeout) {
		err = cause
	}
	if err == nil {
		err = tx.Exec(ctx, releaseSavepoint)
	}

	s = decision.For(err)
	if s.Action == decision.Release {
		// There is no SQL statement that releases a claim, so treat Snooze as a retry.
		s = decision.For(queuebox.RetryAfter(errors.New(err.Error()), s.Delay))
	}
	return s
}
