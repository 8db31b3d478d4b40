package queuebox

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/queuebox/queuebox/client/go/internal/isolation"
	"github.com/queuebox/queuebox/client/go/internal/stuck"
)

const (
	// previousHandlerTimeout applies when a message is redelivered while this client is still
	// running the handler for an earlier delivery. It limits how long the worker waits for that
	// handler to return (K8).
	previousHandlerTimeout = 30 * time.Second
	// redeliveryDelay applies when the worker releases a message because its previous handler is
	// still running after previousHandlerTimeout. The server waits this long before it delivers the
	// message again.
	redeliveryDelay = 5 * time.Second
)

// errAbandoned is the cancellation cause for a handle that the worker failed to settle.
var errAbandoned = errors.New("queuebox: worker abandoned the message without settling it")

// run holds the state of one queue during a Worker.Run call.
type run struct {
	client *Client
	config WorkerConfig
	logger *slog.Logger
	// routes holds the route of each task, and that of the queue under the empty name.
	routes   map[string]*route
	stuck    *stuck.Detector
	settings *QueueSettings
	renewer  *renewer
	// freed tells the claim loop that there may be room for more messages.
	freed chan struct{}
	// tasks counts unfinished jobs.
	tasks sync.WaitGroup

	// Shutdown cancels these two contexts at different times. It cancels handlerCtx after 80% of
	// StopTimeout, when it interrupts the running handlers. It cancels settleCtx, which settlement
	// RPCs use, when StopTimeout expires.
	settleCtx        context.Context //nolint:containedctx // outlives the caller's context during shutdown
	cancelSettleCtx  context.CancelCauseFunc
	handlerCtx       context.Context //nolint:containedctx // outlives the caller's context during shutdown
	cancelHandlerCtx context.CancelCauseFunc

	mu             sync.Mutex
	slots          slots
	handlerCancels map[*Handle]context.CancelCauseFunc // one entry per unfinished job
	settling       int                                 // the jobs whose handlers have returned
	answered       bool                                // whether the server has answered a request for messages
	connectionErr  error

	// handlerTime is how long the latest handler ran, in nanoseconds.
	handlerTime atomic.Int64
	// released counts the messages released by shutdown.
	released atomic.Int64
}

func newRun(w *Worker, config WorkerConfig, settings *QueueSettings, routes map[string]*route) *run {
	config = config.withDefaults(w.client)
	leases := w.client.renewer(config.Queue)
	if config.ExpireOnClose {
		// The worker needs its own stream, whose end must not affect the client's other claims.
		b := &heartbeat{client: w.client, expireOnClose: true}
		leases = newRenewer(b, config.Queue)
		b.renewers = func() []*renewer { return []*renewer{leases} }
	}

	logger := w.logger.With("queue", config.Queue)
	return &run{
		renewer:        leases,
		client:         w.client,
		config:         config,
		logger:         logger,
		routes:         routes,
		stuck:          stuck.NewDetector(config.Concurrency, config.StopTimeout, logger),
		settings:       settings,
		slots:          slots{concurrency: config.Concurrency, prefetch: config.Prefetch},
		freed:          make(chan struct{}, 1),
		handlerCancels: make(map[*Handle]context.CancelCauseFunc),
	}
}

// consume handles the queue's messages until ctx is done or a permanent error occurs. It then calls
// stopWorker, so that the worker stops consuming its other queues at the same time.
func (r *run) consume(ctx context.Context, stopWorker func(error)) error {
	r.logger.InfoContext(ctx, "worker started", "worker_id", r.config.WorkerID, "concurrency", r.config.Concurrency)

	// Handlers and settlements may continue for up to StopTimeout after ctx is cancelled, so their
	// contexts must not inherit the cancellation.
	detached := context.WithoutCancel(ctx)
	r.settleCtx, r.cancelSettleCtx = context.WithCancelCause(detached)
	defer r.cancelSettleCtx(ErrStopped)
	r.handlerCtx, r.cancelHandlerCtx = context.WithCancelCause(detached)
	defer r.cancelHandlerCtx(ErrStopped)
	if r.config.ExpireOnClose {
		defer r.renewer.heartbeat.close()
	}

	var err error
	var polling sync.WaitGroup
	polling.Go(func() {
		if err = r.declare(ctx); err == nil {
			err = r.poll(ctx)
		}
		if err != nil {
			err = fmt.Errorf("queue %q: %w", r.config.Queue, err)
		}
		stopWorker(err)
	})

	<-ctx.Done()
	at := now() // the end of the last claim counts toward StopTimeout
	polling.Wait()
	return errors.Join(err, r.stop(at))
}

// runningKey identifies a message in Client.running.
type runningKey struct{ queue, id string }

// startJobs handles and settles each message of one claim on a goroutine of its own. If ctx is done,
// no handler runs.
func (r *run) startJobs(ctx context.Context, handles []*Handle) {
	// A suspect is a message that may have crashed a worker. The client limits how many run at
	// once, and releases the others. An admitted suspect waits for those releases, because it can
	// kill the process as soon as it starts (K19). The first Add makes it wait for the whole loop.
	var releases sync.WaitGroup
	releases.Add(1)
	defer releases.Done()

	stopping := ctx.Err() != nil
	for _, h := range handles {
		j := r.newJob(ctx, h)
		var delay time.Duration
		if isolation.IsSuspect(h.message.Attempt, h.message.LastError) {
			//nolint:contextcheck,nolintlint // the job has its own context
			j.place, delay = r.client.suspects.Admit(j.ctx, h.message.Attempt, h.message.MaxAttempts)
		}

		refused := delay > 0
		if refused {
			releases.Add(1)
		} else {
			r.mu.Lock()
			r.slots.take(j)
			r.mu.Unlock()
		}

		r.tasks.Go(func() {
			defer r.endJob(j)
			switch {
			case refused:
				defer releases.Done()
				r.release(h, delay)
			case stopping,
				j.turn != nil && !r.awaitTurn(ctx, j),
				j.place != nil && !awaitReleases(ctx, h, &releases):
				r.skipJob(ctx, j)
			default:
				r.runJob(j)
			}
		})
	}
}

// awaitReleases waits until the releases have ended or the claim of h has. It returns false if the
// worker stops first.
func awaitReleases(ctx context.Context, h *Handle, releases *sync.WaitGroup) bool {
	select {
	case <-whenDone(releases):
	case <-h.ctx.Done():
	case <-ctx.Done():
		return false
	}
	return true
}

// job is one delivery, from its claim to its settlement.
type job struct {
	handle *Handle
	// ctx is the handler's context. It is not the handle's, because the worker must be able to cancel
	// the handler without ending the claim, and a handler that settles the message itself must be
	// able to continue afterward.
	ctx    context.Context //nolint:containedctx // spans the job's lifetime, not one call
	cancel context.CancelCauseFunc
	watch  *stuck.Watch
	// place is set if the message may have crashed a worker and has been admitted to run (K19).
	place *isolation.Place
	// turn is set if the job had to wait for a slot, and is closed when it gets one.
	turn     chan struct{}
	hasSlot  bool // guarded by run.mu
	returned bool // whether the handler has returned
}

// newJob registers a job. The caller must pass it to endJob.
func (r *run) newJob(ctx context.Context, h *Handle) *job {
	j := &job{handle: h, watch: r.stuck.Watch(h.message.ID)}
	j.ctx, j.cancel = context.WithCancelCause(context.WithoutCancel(ctx))
	interrupt := func(cause error) {
		j.cancel(cause)
		j.watch.Cancelled()
	}
	h.attachHandler(interrupt)

	r.mu.Lock()
	defer r.mu.Unlock()
	r.handlerCancels[h] = interrupt
	return j
}

// runJob runs the handler and settles the message, once no earlier handler of that message runs
// (K8) and enough of the lease is left (K2).
func (r *run) runJob(j *job) {
	h := j.handle
	unlock, ok := r.acquire(h)
	if !ok {
		return
	}
	defer unlock()

	if !h.confirm(r.handlerCtx) {
		if !h.done() {
			r.release(h, 0)
		}
		return
	}
	if j.turn != nil && j.ctx.Err() != nil { // the renewal reported a cancellation
		r.skipJob(r.handlerCtx, j)
		return
	}
	if j.place != nil && j.place.Warn {
		r.logger.WarnContext(j.ctx, "starting a message that may have crashed a worker", h.logArgs()...)
	}

	began := now()
	h.handlerStart.Store(&began)
	r.attempt(j.ctx, h, func() {
		j.returned = true
		j.watch.Returned() // a slow settlement is not a stuck handler
		if j.place != nil {
			j.place.Leave(true)
		}
		r.handlerTime.Store(int64(now().Sub(began)))
		r.overlap(j)
	})
}

// skipJob releases a message whose handler will not start, unless its claim has ended.
func (r *run) skipJob(ctx context.Context, j *job) {
	j.watch.Returned() // a slow release is not a stuck handler
	r.mu.Lock()
	r.slots.free(j)
	r.mu.Unlock()
	if j.handle.done() {
		return
	}

	if _, err := j.handle.Release(r.settleCtx, 0); err != nil { //nolint:contextcheck // outlives a stop
		r.logSettleError(j.handle, err)
	} else if ctx.Err() != nil {
		r.released.Add(1)
	}
}

// overlap frees the slot of a handler that has returned, so that the next job and the next claim
// overlap with its settlement (K7).
func (r *run) overlap(j *job) {
	r.mu.Lock()
	r.settling++
	r.slots.recordReturn()
	r.slots.free(j)
	r.mu.Unlock()

	r.signalFreed()
}

// endJob gives up the claim if it is still unsettled, and frees whatever the job holds.
func (r *run) endJob(j *job) {
	j.watch.Returned()
	j.handle.abandon(errAbandoned)
	j.cancel(nil)
	if j.place != nil && !j.returned {
		j.place.Leave(false)
	}

	r.mu.Lock()
	delete(r.handlerCancels, j.handle)
	if j.returned {
		r.settling--
	} else {
		r.slots.free(j)
	}
	r.mu.Unlock()

	r.signalFreed()
}

func (r *run) signalFreed() {
	select {
	case r.freed <- struct{}{}:
	default:
	}
}

// acquire waits until no other handler in this client is processing the message (K8). On success,
// the caller must call unlock after running its handler. If shutdown interrupts the wait or
// previousHandlerTimeout passes, acquire puts the message back in the queue and returns false. It
// also returns false if the claim ends during the wait.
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
		case <-h.ctx.Done():
			return nil, false
		case <-r.handlerCtx.Done():
			r.release(h, 0)
			return nil, false
		case <-timeout.C:
			r.logger.Warn("releasing message: its previous handler is still running in this process", "message_id", h.message.ID)
			r.release(h, redeliveryDelay)
			return nil, false
		}
	}
}

// acquire records that a handler is processing the message, and returns a function to call when the
// handler returns. If another handler is already processing the message, acquire instead returns a
// channel that is closed when that handler returns.
func (c *Client) acquire(key runningKey) (other <-chan struct{}, unlock func()) {
	c.runningMu.Lock()
	defer c.runningMu.Unlock()
	if ended, ok := c.running[key]; ok {
		if ended == nil { // no other delivery is waiting for this handler yet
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

// release puts a message back in the queue when its handler was interrupted or never started.
func (r *run) release(h *Handle, delay time.Duration) {
	if _, err := h.Release(r.settleCtx, delay); err != nil {
		r.logSettleError(h, err)
		return
	}
	if delay == 0 {
		r.recordRelease(h) // a zero delay means that the message was released because of shutdown
	}
}

// recordRelease counts a message that shutdown has released. It names an interrupted job, which
// keeps its place, and so blocks a handler for good if every stop interrupts it (K7).
func (r *run) recordRelease(h *Handle) {
	r.released.Add(1)
	if start := h.handlerStart.Load(); start != nil {
		ran := now().Sub(*start).Round(time.Millisecond)
		r.logger.Warn("releasing message: interrupted by shutdown", h.logArgs("ran", ran)...)
	}
}

func (r *run) logSettleError(h *Handle, err error) {
	if errors.Is(err, ErrAlreadySettled) {
		return // the handler and the shutdown code both tried to settle the message, which is harmless
	}
	r.logger.Error("settlement failed", h.logArgs("error", err)...)
}

// stop shuts the worker down within StopTimeout of the given time (K7). Handlers get 80% of
// StopTimeout to finish, and another 10% to return after their contexts are cancelled. In the last
// 10%, stop releases the messages of handlers that are still running.
func (r *run) stop(at time.Time) error {
	budget := r.config.StopTimeout
	until := func(tenths int) time.Duration { return max(at.Add(budget/10*time.Duration(tenths)).Sub(now()), 0) }
	idle := whenDone(&r.tasks)
	end := time.AfterFunc(until(10), func() { r.cancelSettleCtx(ErrStopped) })
	defer end.Stop()

	// Log that the worker is waiting for handlers, so that a slow shutdown does not look like a
	// hang.
	r.mu.Lock()
	running := len(r.handlerCancels)
	r.mu.Unlock()
	if running > 0 {
		r.logger.Info("worker stopping; waiting for handlers", "handlers", running, "wait", budget/10*8, "within", budget)
		defer func() { r.logger.Info("worker stopped", "released", r.released.Load(), "took", now().Sub(at)) }()
	}
	if closedWithin(idle, until(8)) {
		return nil
	}

	r.cancelHandlerCtx(ErrStopped)
	r.mu.Lock()
	for _, cancel := range r.handlerCancels {
		cancel(ErrStopped)
	}
	r.mu.Unlock()
	if closedWithin(idle, until(9)) {
		return nil
	}

	var releases sync.WaitGroup
	r.mu.Lock()
	left := len(r.handlerCancels)
	for h := range r.handlerCancels {
		releases.Go(func() { r.release(h, 0) })
	}
	r.mu.Unlock()
	// A release that begins after the stop timeout ignores settleCtx, and can outlast it.
	closedWithin(whenDone(&releases), until(10))

	r.mu.Lock()
	for h := range r.handlerCancels {
		h.abandon(ErrStopped) // if the release failed, let the lease expire
	}
	r.mu.Unlock()

	select {
	case <-idle:
		return nil
	case <-r.settleCtx.Done():
		return fmt.Errorf("%w: %d handlers or settlements still running after %v", ErrStopped, left, budget)
	}
}

// whenDone returns a channel that is closed when wg.Wait returns.
func whenDone(wg *sync.WaitGroup) <-chan struct{} {
	done := make(chan struct{})
	go func() {
		wg.Wait()
		close(done)
	}()
	return done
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
