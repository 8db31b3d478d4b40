package sqlite

import (
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"slices"
	"sync"
	"time"

	"github.com/queuebox/queuebox/storage"
)

// Limits on the writes that share one transaction (group commit). They are checked between writes,
// so one slow write can exceed the time limit.
const (
	// groupTime is how long a transaction keeps accepting more writes. It limits both the first
	// caller's wait for COMMIT and another process's wait for the write lock.
	groupTime = 10 * time.Millisecond
	// groupCalls is the maximum number of writes that share one COMMIT.
	groupCalls = 1000
)

// writeFunc runs inside the writer's transaction, under the write lock.
//
// txCtx cannot be cancelled, so the driver need not start a goroutine for each statement to watch
// for cancellation.
type writeFunc func(txCtx context.Context, c *session) (txAction, error)

// writer serializes a store's writes and commits them in groups. Writes that arrive during a commit
// share the next transaction; an idle writer starts immediately. Savepoints make each write atomic,
// and a write succeeds only after its COMMIT is durable (E10).
//
// The writer goroutine runs only while writes are queued. While it runs, no other goroutine uses
// the session field.
type writer struct {
	s *Store
	// Group commit limits, overridden in tests.
	groupTime  time.Duration
	groupCalls int

	mu      sync.Mutex
	idle    sync.Cond // signaled when running becomes false
	queue   []*call   // in arrival order
	arrived uint64    // number of writes submitted so far
	running bool

	session *session
	peers   peerTracker
}

// callState records how far the writer has processed a submitted write.
type callState int

const (
	waiting callState = iota
	// abandoned means that the caller's context was cancelled before the call started.
	abandoned
	running
	// ran means that the call's writeFunc has returned and the call is waiting for COMMIT.
	ran
)

// call is one write submitted to the writer.
type call struct {
	ctx   context.Context //nolint:containedctx // the caller is blocked in writer.do
	fn    writeFunc
	alone bool
	// number is this write's place in arrival order, starting at 1.
	number uint64
	// The state and ended fields are guarded by writer.mu. A caller that is cancelled while fn is
	// running creates the ended channel and waits for the writer to close it, because fn may still
	// modify the caller's variables.
	state callState
	ended chan struct{}
	// result receives at most one value.
	result chan error
	// action and err are fn's return values.
	action txAction
	err    error
}

func newWriter(s *Store) *writer {
	w := &writer{s: s, groupTime: groupTime, groupCalls: groupCalls}
	w.idle.L = &w.mu
	return w
}

// do queues k and waits for its result. The effect of cancellation depends on k's state:
//   - Not started: do returns immediately and k never runs.
//   - Running: do waits for the function to return, and its changes are rolled back.
//   - Waiting for COMMIT: do returns ErrOutcomeUnknown immediately (D8).
func (w *writer) do(k *call) error {
	w.mu.Lock()
	w.arrived++
	k.number = w.arrived
	w.queue = append(w.queue, k)
	if !w.running {
		w.running = true
		go w.run()
	}
	w.mu.Unlock()
	select {
	case err := <-k.result:
		return err
	case <-k.ctx.Done():
		return w.abandon(k)
	}
}

func (w *writer) abandon(k *call) error {
	w.mu.Lock()
	if k.state == waiting {
		k.state = abandoned
		w.mu.Unlock()
		return classify(k.ctx.Err())
	}
	var ended chan struct{}
	if k.state == running {
		ended = make(chan struct{})
		k.ended = ended
	}
	w.mu.Unlock()
	if ended != nil {
		<-ended
	}
	select {
	case err := <-k.result:
		return err
	default:
		return fmt.Errorf("%w: commit: %w", storage.ErrOutcomeUnknown, k.ctx.Err())
	}
}

// run executes transactions until no writes are waiting.
func (w *writer) run() {
	for first := true; ; first = false {
		w.mu.Lock()
		w.drop()
		if len(w.queue) == 0 {
			w.running = false
			w.idle.Broadcast()
			w.mu.Unlock()
			return
		}
		last := w.arrived
		w.mu.Unlock()
		if !first {
			w.peers.yield()
		}
		w.transact(last)
	}
}

// drop removes cancelled writes from the front of w.queue. The caller must hold w.mu.
func (w *writer) drop() {
	n := 0
	for n < len(w.queue) && w.queue[n].state == abandoned {
		n++
	}
	w.queue = slices.Delete(w.queue, 0, n)
}

// hasWaiters reports whether any caller is still waiting for its write to start.
func (w *writer) hasWaiters() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.drop()
	return len(w.queue) > 0
}

// stop waits for the writer to become idle and closes its session. No write may be submitted
// afterwards.
func (w *writer) stop() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	for w.running {
		w.idle.Wait()
	}
	if w.session == nil {
		return nil
	}
	return w.session.close()
}

// transact runs queued writes in one transaction. last is the sequence number of the newest write
// that was queued when transact was called. If the transaction cannot begin, the writes numbered
// last or lower fail, and any that arrived later stay queued for the next transaction.
func (w *writer) transact(last uint64) {
	ctx := context.Background()
	if err := w.begin(ctx); err != nil {
		w.discard(ctx)
		w.failWaiting(last, err)
		return
	}
	g := group{w: w, c: w.session, began: time.Now()} //nolint:forbidigo // bounds the transaction
	for k := g.next(); k != nil; k = g.next() {
		g.run(ctx, k)
	}
	g.end(ctx)
	w.discard(ctx)
}

// begin opens the writer's session if needed and takes the write lock.
func (w *writer) begin(ctx context.Context) error {
	if w.session == nil {
		c, err := w.s.openWriter(ctx)
		if err != nil {
			return err
		}
		w.session = c
	}
	err := w.s.limitGrowth(ctx, w.session)
	if err == nil {
		err = w.s.begin(ctx, w.session, w.hasWaiters)
	}
	if err == nil {
		err = w.peers.check(ctx, w.session)
	}
	if err != nil && !isBusy(err) {
		w.session.broken = true
	}
	return classify(err)
}

// discard closes the session if it is broken, so that the next transaction reconnects.
func (w *writer) discard(ctx context.Context) {
	if w.session == nil || !w.session.broken {
		return
	}
	if err := w.session.close(); err != nil {
		w.s.log.WarnContext(ctx, "closing a broken connection failed", "error", err)
	}
	w.session = nil
	w.peers.version = 0
}

// failWaiting dequeues the writes whose sequence number is at most last and returns err to their
// callers.
func (w *writer) failWaiting(last uint64, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	n := 0
	for ; n < len(w.queue) && w.queue[n].number <= last; n++ {
		if k := w.queue[n]; k.state == waiting {
			k.state = ran
			k.result <- err
		}
	}
	w.queue = slices.Delete(w.queue, 0, n)
}

// group is one transaction, shared by the writes of one or more callers.
type group struct {
	w     *writer
	c     *session
	began time.Time
	// calls holds the writes that have run and are waiting for the transaction to end.
	calls []*call
	// dirty is set once there are changes to commit.
	dirty bool
	// closed is set once the transaction accepts no more writes.
	closed bool
	// abortErr is the error that aborted the whole transaction, if any.
	abortErr error
}

// next dequeues the next write for this transaction, or returns nil if the transaction should end.
func (g *group) next() *call {
	if g.closed || len(g.calls) >= g.w.groupCalls || (len(g.calls) > 0 && time.Since(g.began) > g.w.groupTime) {
		return nil
	}
	g.w.mu.Lock()
	defer g.w.mu.Unlock()
	g.w.drop()
	if len(g.w.queue) == 0 {
		return nil
	}
	k := g.w.queue[0]
	if k.alone {
		// This write may be slow, so commit the earlier writes before starting it.
		if len(g.calls) > 0 {
			return nil
		}
		g.closed = true
	}
	g.w.queue = slices.Delete(g.w.queue, 0, 1)
	k.state = running
	return k
}

const savepoint = "call"

// run executes the write k and undoes its changes if k fails or requests a rollback. If the
// transaction contains changes from earlier writes, run uses a savepoint to undo only k. If not, no
// savepoint is needed, because rolling back the whole transaction has the same effect.
func (g *group) run(ctx context.Context, k *call) {
	useSavepoint := g.dirty
	if useSavepoint {
		if k.err = g.c.control(ctx, "SAVEPOINT "+savepoint); k.err != nil {
			g.fail(k.err)
		}
	}

	if k.err == nil {
		k.action, k.err = g.call(k) //nolint:contextcheck // uses the caller's context
	}
	ctxErr := k.ctx.Err()
	k.err = classify(k.err)
	if ctxErr != nil && k.sawData() {
		k.err = classify(ctxErr)
	}

	switch keep := k.err == nil && k.action == commit; {
	case g.abortErr != nil:
	case useSavepoint:
		g.endSavepoint(ctx, keep)
	case keep:
		g.dirty = true
	default:
		g.closed = true
	}

	g.w.mu.Lock()
	k.state = ran
	if ctxErr != nil {
		// A cancelled write is rolled back, so its caller need not wait for the commit.
		k.result <- k.err
	} else {
		g.calls = append(g.calls, k)
	}
	if k.ended != nil {
		close(k.ended)
	}
	g.w.mu.Unlock()
}

// call runs k.fn and converts a panic into an error, so that only this write fails.
func (g *group) call(k *call) (v txAction, err error) {
	defer func() {
		if p := recover(); p != nil {
			g.w.s.log.ErrorContext(k.ctx, "panic in write transaction", "panic", p, "stack", string(debug.Stack()))
			// The connection's state is unknown, so do not reuse it after this transaction.
			g.c.broken = true
			g.closed = true
			v = rollback
			err = fmt.Errorf("panic: %v", p)
		}
	}()
	return k.fn(context.WithoutCancel(k.ctx), g.c)
}

// endSavepoint releases the current write's savepoint, rolling back to it first unless keep is set.
// Some errors make SQLite roll back the whole transaction. The savepoint then no longer exists, and
// every write in the transaction fails.
func (g *group) endSavepoint(ctx context.Context, keep bool) {
	if !keep {
		if err := g.c.control(ctx, "ROLLBACK TO "+savepoint); err != nil {
			g.fail(err)
			return
		}
	}
	if err := g.c.control(ctx, "RELEASE "+savepoint); err != nil {
		g.fail(err)
	}
}

// fail aborts the transaction, so that none of its writes are committed.
func (g *group) fail(err error) {
	g.abortErr = err
	g.closed = true
	g.c.broken = true
}

// end commits the transaction and sends each caller its result, in arrival order. Callers that
// changed nothing also wait for the commit, because they may have read uncommitted changes. If the
// database file has been moved or deleted, end rolls back instead, because the changes would be
// lost on restart (E10).
func (g *group) end(ctx context.Context) {
	var outcome error
	if g.abortErr == nil && g.dirty {
		g.abortErr = g.w.s.checkPath()
	}
	switch {
	case g.abortErr != nil:
		g.c.rollback(ctx)
		outcome = fmt.Errorf("%w: rolled back because another write in the same transaction failed: %w", storage.ErrUnavailable, g.abortErr)
		if errors.Is(g.abortErr, storage.ErrUnavailable) {
			outcome = g.abortErr
		}
	case g.dirty:
		outcome = g.c.commit(ctx)
	default:
		g.c.rollback(ctx)
	}

	if at := slices.IndexFunc(g.calls, func(k *call) bool { return isFull(k.err) }); at >= 0 || isFull(outcome) {
		g.w.s.onDiskFull(ctx)
		if at >= 0 && g.abortErr != nil {
			outcome = g.calls[at].err // SQLite rolled back the whole transaction, so all writes get this error
		}
	}

	if g.c.truncateWAL {
		g.c.truncateWAL = false
		g.c.checkpoint(ctx, true)
	}

	for _, k := range g.calls {
		k.result <- k.outcome(outcome)
	}
}

// outcome returns the error for k's caller. The argument end is the error that ended the shared
// transaction, or nil if there was none. If end is ErrOutcomeUnknown, only callers that wrote
// receive that error (D8). A caller that only read gets ErrUnavailable, because it may have seen
// data that was never committed.
func (k *call) outcome(end error) error {
	switch {
	case end == nil, k.err != nil && !k.sawData():
		return k.err
	case (k.err == nil && k.action == commit) || !errors.Is(end, storage.ErrOutcomeUnknown):
		return end
	default:
		return fmt.Errorf("%w: an earlier write in the same transaction may not have committed", storage.ErrUnavailable)
	}
}

// sawData reports whether this write's result may depend on data that it read in the transaction.
// This is true of success and of errors such as ErrQueueExists, but not of ErrUnavailable.
func (k *call) sawData() bool { return !errors.Is(k.err, storage.ErrUnavailable) }
