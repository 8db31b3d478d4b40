package queuebox

import (
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// previousHandlerTimeout limits how long a redelivered message waits for its previous handler
	// to return (K8).
	previousHandlerTimeout = 30 * time.Second
	// redeliveryDelay is the release delay after that timeout. It prevents immediate redelivery.
	redeliveryDelay = 5 * time.Second
)

// errAbandoned is the cancellation cause for a handle that the worker failed to settle.
var errAbandoned = errors.New("queuebox: worker abandoned the message without settling it")

// run holds the state of one Worker.Run call.
type run struct {
	*Worker
	handler Handler
	// slots is a semaphore with one entry per message that is requested, waiting or being handled.
	slots chan struct{}
	// tasks counts unfinished jobs. Goroutines are reused to avoid regrowing their stacks: they
	// receive from jobs until quit is closed.
	tasks sync.WaitGroup
	jobs  chan job
	quit  chan struct{}

	// During shutdown, handling is cancelled after the handlers' grace period. settling, which
	// settlement RPCs use, is cancelled after the full StopTimeout.
	settling    context.Context //nolint:containedctx // outlives the caller's context during shutdown
	endSettling context.CancelCauseFunc
	handling    context.Context //nolint:containedctx // outlives the caller's context during shutdown
	endHandling context.CancelCauseFunc

	mu   sync.Mutex
	live map[*Handle]context.CancelCauseFunc // cancels the handler of each unfinished job

	// released counts the messages released by shutdown.
	released atomic.Int64
}

// job is one delivered message to handle and settle.
type job struct {
	handle *Handle
	ctx    context.Context //nolint:containedctx // passes the handler's context to its goroutine
	// slot is set if the job occupies a slot. late is set if it arrived after shutdown began.
	slot, late bool
}

func newRun(w *Worker, handler Handler) *run {
	return &run{
		Worker:  w,
		handler: handler,
		slots:   make(chan struct{}, w.config.Concurrency),
		jobs:    make(chan job),
		quit:    make(chan struct{}),
		live:    make(map[*Handle]context.CancelCauseFunc),
	}
}

// runningKey identifies a message in Client.running.
type runningKey struct{ queue, id string }

// begin passes h to an idle goroutine or starts a new one. If ctx is done, the message is released
// without running the handler.
func (r *run) begin(ctx context.Context, h *Handle, slot bool) {
	j := job{handle: h, slot: slot, late: ctx.Err() != nil}
	// Derive a context so that shutdown can cancel the handler without ending the claim.
	var cancel context.CancelCauseFunc
	j.ctx, cancel = context.WithCancelCause(h.Context())
	r.mu.Lock()
	r.live[h] = cancel
	r.mu.Unlock()
	r.tasks.Add(1)
	select {
	case r.jobs <- j:
	default:
		go r.work(j)
	}
}

// work processes jobs until the run ends or a handler calls runtime.Goexit.
func (r *run) work(j job) {
	for {
		r.do(j)
		select {
		case j = <-r.jobs:
		case <-r.quit:
			return
		}
	}
}

// do runs the handler for one message, settles the message and frees its slot.
func (r *run) do(j job) {
	h := j.handle
	defer func() {
		h.abandon(errAbandoned)
		r.mu.Lock()
		cancel := r.live[h]
		delete(r.live, h)
		r.mu.Unlock()
		cancel(nil)
		if j.slot {
			<-r.slots
		}
		r.tasks.Done()
	}()
	if j.late {
		r.release(h, 0)
		return
	}
	unlock, ok := r.acquire(h)
	if !ok {
		return
	}
	defer unlock()

	err := errGoexit
	// Settle in a deferred call to cover panics and runtime.Goexit (for example, from t.Fatal).
	defer func() {
		if v := recover(); v != nil {
			err = &panicError{value: v}
			r.logger.ErrorContext(j.ctx, "handler panicked", "message_id", h.message.ID, "attempt", h.message.Attempt,
				"panic", fmt.Sprint(v), "stack", string(debug.Stack()))
		}
		r.settle(h, err)
	}()
	err = r.handler(j.ctx, h)
}

// acquire waits until no other handler in this client is processing the message (K8). It returns
// false if the claim was lost or released while waiting.
func (r *run) acquire(h *Handle) (unlock func(), ok bool) {
	key := runningKey{h.message.Queue, h.message.ID}
	other, unlock := r.client.acquire(key)
	if unlock != nil {
		return unlock, true
	}
	timeout := time.NewTimer(previousHandlerTimeout)
	defer timeout.Stop()
	for {
		select {
		case <-other:
			if other, unlock = r.client.acquire(key); unlock != nil {
				return unlock, true
			}
		case <-h.Context().Done():
			return nil, false
		case <-r.handling.Done():
			r.release(h, 0)
			return nil, false
		case <-timeout.C:
			r.logger.Warn("releasing message: its previous handler is still running in this process", "message_id", h.message.ID)
			r.release(h, redeliveryDelay)
			return nil, false
		}
	}
}

// acquire marks a message as running and returns a function that clears the mark. If the message is
// already running, it instead returns a channel that is closed when that handler returns.
func (c *Client) acquire(key runningKey) (other <-chan struct{}, unlock func()) {
	c.runningMu.Lock()
	defer c.runningMu.Unlock()
	if ended, ok := c.running[key]; ok {
		if ended == nil { // first waiter
			ended = make(chan struct{})
			c.running[key] = ended
		}
		return ended, nil
	}
	c.running[key] = nil
	return nil, func() {
		c.runningMu.Lock()
		ended := c.running[key]
		delete(c.running, key)
		c.runningMu.Unlock()
		if ended != nil {
			close(ended)
		}
	}
}

// settle settles h according to the handler's result.
func (r *run) settle(h *Handle, result error) {
	if h.done() {
		// The handler settled the claim, the claim was lost, or shutdown released it.
		if result != nil {
			r.logger.Warn("handler failed after its claim ended", "message_id", h.message.ID, "error", result)
		}
		return
	}
	var (
		settled  Settled
		err      error
		retry    *retryAfterError
		reject   *rejectError
		panicked *panicError
	)
	switch {
	case result == nil:
		settled, err = h.Complete(r.settling)
	case errors.As(result, &reject):
		settled, err = h.DeadLetter(r.settling, reject.code, result.Error())
	case errors.As(result, &retry):
		settled, err = h.Retry(r.settling, RetryOptions{Delay: retry.delay, Error: result.Error()})
	case r.handling.Err() != nil && !errors.As(result, &panicked):
		// Shutdown interrupted the handler. Release the message so that the attempt is not counted.
		// This is expected, so stop logs one total instead of a warning per message.
		settled, err = h.Release(r.settling, 0)
		if err == nil {
			r.released.Add(1)
			r.logger.Debug("handler interrupted by shutdown; message released", "message_id", h.message.ID, "attempt", h.message.Attempt, "error", result)
			return
		}
	default:
		settled, err = h.Retry(r.settling, RetryOptions{Error: result.Error()})
	}
	if result != nil {
		r.logHandlerError(h, result, settled, err)
	}
	if err == nil {
		return
	}
	r.logSettleError(h, err)
	if h.done() || r.settling.Err() != nil {
		return
	}
	// The server rejected the settlement, for example because the reason code is too long. Retry
	// the message rather than leave it until its lease expires.
	if _, err := h.Retry(r.settling, RetryOptions{Error: err.Error()}); err != nil {
		r.logSettleError(h, err)
	}
}

// logHandlerError logs a handler's error, with the message's outcome if the settlement succeeded.
func (r *run) logHandlerError(h *Handle, result error, settled Settled, err error) {
	attributes := []any{"message_id", h.message.ID, "attempt", h.message.Attempt, "error", result}
	if err == nil {
		attributes = append(attributes, "outcome", settled.Outcome)
		if !settled.AvailableTime.IsZero() {
			attributes = append(attributes, "available_time", settled.AvailableTime)
		}
	}
	if reject, ok := errors.AsType[*rejectError](result); ok {
		attributes = append(attributes, "reason_code", reject.code)
	}
	r.logger.Warn("handler failed", attributes...)
}

// release returns an unprocessed or interrupted message to the queue.
func (r *run) release(h *Handle, delay time.Duration) {
	if _, err := h.Release(r.settling, delay); err != nil {
		r.logSettleError(h, err)
		return
	}
	if delay == 0 {
		r.released.Add(1) // only shutdown releases without a delay
	}
}

func (r *run) logSettleError(h *Handle, err error) {
	if errors.Is(err, ErrAlreadySettled) {
		return // the handler and shutdown raced to settle
	}
	r.logger.Error("settlement failed", "message_id", h.message.ID, "attempt", h.message.Attempt, "error", err)
}

// stop shuts the run down within StopTimeout, measured from at (K7). Handlers get 80% of that time
// to finish and 10% to react to cancellation. The last 10% is for releasing their messages.
func (r *run) stop(at time.Time) error {
	budget := r.config.StopTimeout
	until := func(tenths int) time.Duration { return max(at.Add(budget/10*time.Duration(tenths)).Sub(now()), 0) }
	idle := make(chan struct{})
	go func() {
		r.tasks.Wait()
		close(idle)
	}()
	end := time.AfterFunc(until(10), func() { r.endSettling(ErrStopped) })
	defer end.Stop()

	// Log the wait so that a slow shutdown does not look like a hang.
	r.mu.Lock()
	running := len(r.live)
	r.mu.Unlock()
	if running > 0 {
		r.logger.Info("worker stopping; waiting for handlers", "handlers", running, "wait", budget/10*8, "within", budget)
		defer func() { r.logger.Info("worker stopped", "released", r.released.Load(), "took", now().Sub(at)) }()
	}
	if closedWithin(idle, until(8)) {
		return nil
	}
	r.endHandling(ErrStopped)
	r.mu.Lock()
	for _, cancel := range r.live {
		cancel(ErrStopped)
	}
	r.mu.Unlock()
	if closedWithin(idle, until(9)) {
		return nil
	}
	var releases sync.WaitGroup
	r.mu.Lock()
	left := len(r.live)
	for h := range r.live {
		releases.Go(func() { r.release(h, 0) })
	}
	r.mu.Unlock()
	releases.Wait()
	r.mu.Lock()
	for h := range r.live {
		h.abandon(ErrStopped) // if the release failed, let the lease expire
	}
	r.mu.Unlock()
	select {
	case <-idle:
		return nil
	case <-r.settling.Done():
		return fmt.Errorf("%w: %d handlers still running after %v", ErrStopped, left, budget)
	}
}

// closedWithin reports whether done is closed within d.
func closedWithin(done <-chan struct{}, d time.Duration) bool {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-done:
		return true
	case <-t.C:
		return false
	}
}
