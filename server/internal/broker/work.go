package broker

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
)

const (
	// maxConcurrentRequests limits the requests in progress on one Work stream. At the limit, new
	// requests must wait, including lease renewals. The limit is high so that settlements blocked
	// on row locks are unlikely to delay a renewal.
	maxConcurrentRequests = 256
	// MaxCredit limits the number of deliveries that a worker has requested on a Work stream but
	// not yet received.
	MaxCredit = 100_000
)

// WorkStart configures a Work session.
type WorkStart struct {
	Queue    string
	WorkerID string
	// Lease applies to every delivery. Zero selects the queue's default.
	Lease time.Duration
	// MaxOutstandingBytes, if set, limits the total payload size of unsettled deliveries. A message
	// larger than the limit is delivered only when no other payload bytes are outstanding.
	MaxOutstandingBytes int64
	// ReleaseOnClose makes the server end the leases of the stream's unsettled deliveries when the
	// worker closes the stream or disconnects. The deliveries still count toward each message's
	// maximum attempts.
	ReleaseOnClose bool
}

// WorkRequest is one request on a Work stream.
type WorkRequest struct {
	// Start must be set in the first request and in no other.
	Start *WorkStart
	// Credit is the number of additional messages that the server may deliver.
	Credit int
	// Sequence, if positive, requests a response with the same Sequence. It must be positive if the
	// request has Settlements or Renewals.
	Sequence int64
	// Settlements with an empty Queue refer to the stream's queue.
	Settlements []Settlement
	Renewals    []Renewal
}

// Work serves a stream that delivers as many messages as the worker has requested and applies the
// worker's settlements and renewals. Requests run concurrently, so responses may be out of order.
//
// Like [Broker.Heartbeat], Work notifies the worker when it has lost a claim. Work returns under
// the same conditions as Heartbeat. It also returns an error if claiming messages keeps failing for
// 30 seconds.
func (b *Broker) Work(ctx context.Context, c access.Caller, stream Stream[WorkRequest]) (err error) {
	ctx, err = b.access.BeginUnscoped(ctx, &c, access.ActWork)
	if err = cmp.Or(c.Validate(), err); err != nil {
		return err
	}
	ctx, release, err := b.access.Hold(ctx, &c, access.StreamSlot)
	if err != nil {
		return err
	}
	defer release(&err)
	b.metrics.WorkStreams.Inc()
	defer b.metrics.WorkStreams.Dec()
	wake := make(chan struct{}, 1)
	w := &workSession{
		session: b.newSession(c, 0, wake), slots: make(chan struct{}, maxConcurrentRequests),
		wake: wake, failed: make(chan error, 1),
	}
	defer w.close()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	delivering, stopDelivering := context.WithCancel(ctx)
	defer stopDelivering()
	read := w.spawn(func() error { return w.readLoop(ctx, stream, func() error { return w.deliverLoop(delivering) }) })
	sent := w.spawn(func() error { return w.sendLoop(ctx, stream.Send) })

	closedByWorker, err := w.supervise(ctx, read, sent, stopDelivering)
	stopDelivering()
	select {
	case <-w.stopTasks():
	case <-w.stalled: // do not wait: the tasks are blocked on a Send that ends only when Work returns
	}
	select {
	case <-w.stalled:
		return w.stalledError()
	default:
	}
	if start := w.start.Load(); closedByWorker && start != nil && start.ReleaseOnClose {
		w.endLeases(ctx)
	}
	return err
}

// workSession is one Work stream. It has goroutines to read, send and deliver, plus one for each
// request in progress.
type workSession struct {
	*session
	start  atomic.Pointer[WorkStart]
	credit atomic.Int64
	// queueUnknown is set if the queue did not exist when the stream started.
	queueUnknown bool
	// slots is a semaphore for requests in progress.
	slots chan struct{}
	// wake notifies deliverLoop that the worker has requested more messages, or that the worker no
	// longer holds one of the delivered messages. Either event may allow another delivery.
	wake chan struct{}
	// failed receives the first error from a goroutine started by startTask.
	failed chan error

	mu      sync.Mutex
	stopped bool
	tasks   sync.WaitGroup
}

// supervise blocks until the stream must end. closedByWorker reports whether the worker closed the
// stream or disconnected. If it did, and ReleaseOnClose is set, the caller ends the worker's leases.
//
// closedByWorker is always false after the server has asked the worker to reconnect or the
// credential has become invalid. The worker may then continue on another stream, so it must keep
// its leases.
func (w *workSession) supervise(ctx context.Context, read, sent <-chan error, stopDelivering func()) (closedByWorker bool, err error) {
	var grace <-chan time.Time
	aged := w.reconnectTimer()
	draining := w.draining
	byWorker := func(err error) bool {
		return grace == nil && w.access.CheckCredential(ctx, &w.caller) == nil &&
			(err == nil || ctx.Err() != nil || errors.Is(err, ErrDisconnected))
	}
	for {
		select {
		case err := <-read:
			return byWorker(err), err
		case err := <-sent:
			return byWorker(err), err
		case err := <-w.failed:
			return byWorker(err), err
		case <-grace:
			return false, nil
		case <-w.stalled:
			return false, nil
		case <-draining:
		case <-aged:
		}
		stopDelivering()
		aged = nil
		draining = nil
		grace = w.askToReconnect(ctx)
	}
}

// startTask runs f in a goroutine, unless the session is ending. An error from f ends the session.
func (w *workSession) startTask(f func() error) (started bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.stopped {
		return false
	}
	w.tasks.Go(func() {
		if err := f(); err != nil {
			select {
			case w.failed <- err:
			default:
			}
		}
	})
	return true
}

// stopTasks prevents startTask from starting more goroutines. The returned channel is closed when
// the running ones have returned.
func (w *workSession) stopTasks() <-chan struct{} {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.stopped = true
	idle := make(chan struct{})
	go func() {
		w.tasks.Wait()
		close(idle)
	}()
	return idle
}

// readLoop reads requests until the stream ends. On the first request, it starts the deliver
// function in a goroutine.
func (w *workSession) readLoop(ctx context.Context, stream Stream[WorkRequest], deliver func() error) error {
	for {
		req, err := receive(ctx, w.session, stream)
		if err != nil {
			return ignoreEOF(err)
		}
		if err := w.validate(ctx, req); err != nil {
			return err
		}
		size := requestBytes(req.Renewals, req.Settlements)
		if err := w.admit(ctx, size); err != nil {
			return err
		}
		if start := req.Start; start != nil {
			w.start.Store(start)
			if start.MaxOutstandingBytes > 0 || start.ReleaseOnClose {
				w.watch.KeepDeliveries(MaxCredit)
			}
			w.startTask(deliver)
		}
		if req.Credit > 0 {
			w.credit.Add(int64(req.Credit))
			select {
			case w.wake <- struct{}{}:
			default:
			}
		}
		if req.Sequence == 0 {
			continue
		}
		select {
		case w.slots <- struct{}{}:
		case <-ctx.Done():
			return ctx.Err()
		}
		if !w.startTask(func() error { return w.respond(ctx, req, size) }) {
			return nil
		}
	}
}

// validate checks the request as a whole, before any part of it takes effect.
func (w *workSession) validate(ctx context.Context, req *WorkRequest) error {
	var v api.Validator
	start := req.Start
	first := w.start.Load() == nil
	switch {
	case first && start == nil:
		v.Invalid("start", "is required in the first request of a stream")
	case !first && start != nil:
		v.Invalid("start", "is allowed only in the first request of a stream")
	case first:
		v.Queue("start.queue", start.Queue)
		v.Name("start.worker_id", start.WorkerID)
		v.Lease("start.lease_ms", start.Lease)
		v.NonNegative("start.max_outstanding_bytes", start.MaxOutstandingBytes)
	}
	v.NonNegative("credit", int64(req.Credit))
	if int64(req.Credit) > MaxCredit-w.credit.Load() {
		v.Invalid("credit", "would raise the unused credit above %d; grant only what the worker can process", MaxCredit)
	}
	v.NonNegative("sequence", req.Sequence)
	if req.Sequence == 0 && len(req.Settlements)+len(req.Renewals) > 0 {
		v.Invalid("sequence", "must be at least 1 in a request with settlements or renewals")
	}
	checkSettlementCounts(&v, "settlements", req.Settlements)
	v.Count("renewals", len(req.Renewals))
	if err := v.Err(); err != nil || !first {
		return err
	}
	if err := w.access.Authorize(ctx, &w.caller, start.Queue); err != nil {
		return err
	}
	// Check the lease duration against the queue's limits. If the queue is missing or the database
	// is down, this check happens when the stream first claims messages.
	q, found, err := w.catalog.For(w.caller).Find(ctx, start.Queue)
	w.queueUnknown = !found && err == nil
	if found {
		return api.CheckLease(q, "start.lease_ms", start.Lease)
	}
	return nil
}

// respond processes one request and sends the response. It then frees the request's slot in w.slots
// and subtracts size bytes from the stream's memory usage in w.account.
func (w *workSession) respond(ctx context.Context, req *WorkRequest, size int64) error {
	queue := w.start.Load().Queue
	for i := range req.Settlements {
		req.Settlements[i].Queue = cmp.Or(req.Settlements[i].Queue, queue)
	}
	resp, err := w.process(ctx, req.Sequence, queue, req.Renewals, req.Settlements)
	if err != nil {
		return err
	}
	resp.QueueUnknown = req.Start != nil && w.queueUnknown
	_ = w.sendAndWait(ctx, resp) // if the send fails, sendLoop ends the session
	w.account.release(size)
	<-w.slots
	return nil
}
