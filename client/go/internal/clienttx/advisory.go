package clienttx

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"sync"
	"time"

	queuebox "github.com/queuebox/queuebox/client/go"
	"github.com/queuebox/queuebox/client/go/internal/private"
)

// pingInterval is how often a worker checks the connection that holds a handler's lock (CF6).
const pingInterval = time.Second

// Session is a connection that an advisory-lock worker has taken from the pool. W is the type of
// the application's callback, either pgxtx.Work or sqltx.Work.
type Session[W any] interface {
	// Bool runs a statement that has one argument and returns one Boolean.
	Bool(ctx context.Context, sql string, arg []byte) (bool, error)
	Ping(ctx context.Context) error
	// DB begins transactions on this connection, whose callback is work.
	DB(work W) DB
	// Close returns the connection to the pool, or closes it if discard is true.
	Close(discard bool)
}

// AdvisoryWorker keeps messages with the same key from being handled concurrently. While a handler
// runs, a database session holds an advisory lock on the key of its message. On SQLite, which has
// no advisory locks, the worker locks the key within this process only.
type AdvisoryWorker[W any] struct {
	Worker

	// Key returns the key to lock for a message. If Key is nil, the worker locks the message ID.
	Key     func(*queuebox.Message) string
	Handler func(context.Context, *queuebox.Handle) (W, error)
	Connect func(context.Context) (Session[W], error)

	mu sync.Mutex
	// delays has an entry for each key that was busy when the worker last tried to lock it.
	delays map[string]time.Duration
}

// Each message that finds a key busy waits busyStep longer than the previous one, up to
// maxBusyDelay. The more messages wait for a key, the less often each is claimed (CF4). The worker
// forgets the delays when it has maxBusyKeys of them.
const (
	busyStep     = 50 * time.Millisecond
	maxBusyDelay = time.Minute
	maxBusyKeys  = 10_000
)

// backOff records an attempt to lock a key. If it failed, backOff returns a Snooze error.
func (w *AdvisoryWorker[W]) backOff(key string, locked bool) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if locked {
		delete(w.delays, key)
		return nil
	}

	if w.delays == nil || len(w.delays) >= maxBusyKeys {
		w.delays = map[string]time.Duration{}
	}
	w.delays[key] = min(max(w.delays[key]+busyStep, pollInterval), maxBusyDelay)
	return queuebox.Snooze(jittered(w.delays[key]))
}

// processKeys stands in for advisory locks on SQLite, which has none. It is the set of keys that
// the workers in this process have locked.
var processKeys sync.Map //nolint:gochecknoglobals // all workers of a process must share the set

// Run runs the worker until ctx is done.
func (w *AdvisoryWorker[W]) Run(ctx context.Context) error {
	w.Config.ExpireOnClose = true
	err := w.prepare(ctx)
	handler := w.lockInProcess
	if err == nil && w.sql.Dialect != SQLite {
		handler = w.lockInDatabase
		err = w.checkSessions(ctx)
	}
	if err != nil {
		return fmt.Errorf("queuebox: start advisory-lock worker: %w", err)
	}

	if w.Key == nil {
		w.Key = func(m *queuebox.Message) string { return m.ID }
	}

	worker := queuebox.NewWorker(w.Client, w.Config)
	queue := queuebox.NewQueue[[]byte](w.Client, w.Config.Queue).WithCodec(queuebox.RawCodec{})
	handle := func(ctx context.Context, job *queuebox.Job[[]byte]) error {
		return handler(ctx, job.Handle)
	}
	queue.Handle(worker, handle)
	for _, task := range w.Tasks {
		queuebox.NewTask[[]byte](queue, task).Handle(worker, handle)
	}
	return worker.Run(ctx)
}

// checkSessions returns an error unless the pool's connections can hold advisory locks (CF7).
func (w *AdvisoryWorker[W]) checkSessions(ctx context.Context) error {
	if err := w.check(w.sql.Lock); err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(ctx, time.Minute) // a pooler may wait for a session forever
	defer cancel()
	a, err := w.Connect(ctx)
	if err != nil {
		return err
	}
	defer a.Close(true)
	b, err := w.Connect(ctx)
	if err != nil {
		return err
	}
	defer b.Close(true)

	// A lock must stay with a and exclude b. A pooler that shares sessions either gives b the session
	// that a just used, or gives a another one. Its other clients can hide both, so try repeatedly.
	key := []byte(rand.Text())
	held := 0
	private := true
	run := func(s Session[W], statement string, change int) bool {
		ok, failure := s.Bool(ctx, statement, key)
		err = cmp.Or(err, failure)
		if ok {
			held += change
		}
		return ok
	}

	for range 3 {
		private = private && run(a, w.sql.Lock, 1) && run(a, w.sql.Lock, 1) && !run(b, w.sql.Lock, 1) &&
			run(a, w.sql.Unlock, -1) && run(a, w.sql.Unlock, -1)
	}

	// Release any test lock that is left. Behind a pooler, only some tries reach its session.
	for try := 0; held > 0 && try < 100; try++ {
		run(a, w.sql.Unlock, -1)
	}

	if err != nil || !private {
		return fmt.Errorf("%w: a test lock did not stay with its connection; connect directly or through a pooler in session mode",
			cmp.Or(err, queuebox.ErrInvalidArgument))
	}

	var none W
	return w.checkTimeouts(ctx, a.DB(none), "'idle_session_timeout', 'wait_timeout'", 2*pingInterval, "the time between pings")
}

func (w *AdvisoryWorker[W]) lockInProcess(ctx context.Context, h *queuebox.Handle) error {
	key := w.Key(h.Message())
	_, busy := processKeys.LoadOrStore(key, true)
	if err := w.backOff(key, !busy); err != nil {
		return err
	}
	defer processKeys.Delete(key)

	work, err := w.Handler(ctx, h)
	if err != nil {
		return err
	}

	ctx = completionContext(ctx, h)
	s, err := w.Connect(ctx)
	if err != nil {
		return err
	}
	defer s.Close(false)
	_, err = Settle(ctx, s.DB(work), w.schema, h, Complete())
	return err
}

func (w *AdvisoryWorker[W]) lockInDatabase(ctx context.Context, h *queuebox.Handle) error {
	key := []byte(w.Key(h.Message()))
	s, err := w.Connect(ctx)
	if err != nil {
		return w.postpone(ctx, err)
	}

	locked, err := s.Bool(ctx, w.sql.Lock, key)
	if err != nil {
		s.Close(true) // the statement may have taken the lock
		return w.postpone(ctx, err)
	}
	if err := w.backOff(string(key), locked); err != nil {
		s.Close(false)
		return err
	}
	defer w.unlock(ctx, s, key)

	if err := private.Of[handleAPI](h).Confirm(ctx); err != nil { // the wait for a connection may have been long
		return err
	}
	var work W
	err = watch(ctx, s.Ping, func(ctx context.Context) (err error) {
		work, err = w.Handler(ctx, h)
		return err
	})
	if err != nil {
		return err
	}

	// Commit on the connection that holds the lock. If that session has ended and lost the lock,
	// the commit fails too.
	_, err = Settle(completionContext(ctx, h), s.DB(work), w.schema, h, Complete())
	return err
}

// postpone logs a database error that kept the handler from starting. It returns a Snooze error, so
// that the server redelivers the message later without counting the attempt.
func (w *AdvisoryWorker[W]) postpone(ctx context.Context, err error) error {
	if w.warnings.Allow("lock") {
		w.Config.Logger.ErrorContext(ctx, "cannot take the advisory lock; releasing the message", "queue", w.Config.Queue, "error", err)
	}
	return queuebox.Snooze(jittered(errorDelay))
}

// watch runs handler and concurrently calls ping, which checks the connection that holds the
// handler's lock. If ping fails, the lock may be lost, so watch cancels the handler's context (CF6).
func watch(ctx context.Context, ping, handler func(context.Context) error) (err error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)

	// Pings ignore the cancellation of ctx. Cancelling a ping would close the connection, which
	// would release the lock while the handler is still running.
	detached := context.WithoutCancel(ctx)
	watching, stop := context.WithCancel(detached)
	var pings sync.WaitGroup
	var lost error
	pings.Go(func() {
		for lost == nil && sleep(watching, pingInterval) {
			limited, release := context.WithTimeout(detached, cleanupTimeout)
			if err := ping(limited); err != nil {
				lost = fmt.Errorf("%w: the connection that held the lock failed: %w", queuebox.ErrClaimLost, err)
				cancel(lost)
			}
			release()
		}
	})
	defer func() {
		stop()
		pings.Wait()
		if lost != nil {
			err = lost
		}
	}()

	return handler(ctx)
}

// unlock releases the lock and returns the connection to the pool. If the database does not confirm
// the release, the connection may still hold the lock, so unlock closes it instead (CF6).
func (w *AdvisoryWorker[W]) unlock(ctx context.Context, s Session[W], key []byte) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
	defer cancel()
	held, err := s.Bool(ctx, w.sql.Unlock, key)
	if err == nil && !held {
		w.Config.Logger.ErrorContext(ctx, "the session did not hold its advisory lock; do not connect through a transaction-mode pooler",
			"queue", w.Config.Queue)
	}
	s.Close(!held)
}

// completionContext returns the context in which to complete a message after its handler has
// succeeded. That is normally ctx. If a cancellation request or shutdown has cancelled ctx, it
// returns that of the claim, so that the handler's finished work can still be committed (K10).
func completionContext(ctx context.Context, h *queuebox.Handle) context.Context {
	if cause := context.Cause(ctx); errors.Is(cause, queuebox.ErrCancelled) || errors.Is(cause, queuebox.ErrStopped) {
		return private.Of[handleAPI](h).ClaimContext()
	}
	return ctx
}
