package queuebox

import (
	"context"
	"errors"
	"io"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"github.com/queuebox/queuebox/client/go/internal/compat"
	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

const (
	// maxCredit limits a stream's outstanding credit, the number of messages requested but not yet
	// delivered.
	maxCredit = 50_000
	// The worker pings the server every pingInterval. After streamTimeout without a frame, it
	// closes the stream. It also closes a new stream if the server does not respond within
	// openTimeout, as happens behind a proxy that buffers streams.
	pingInterval  = 10 * time.Second
	streamTimeout = 40 * time.Second
	openTimeout   = 10 * time.Second
	// minHealthyAge is how long a stream must stay open to count as working if it delivers no
	// messages. A stream that breaks sooner without a delivery counts as a failure; see
	// maxStreamFailures.
	minHealthyAge = 5 * time.Second
	// After maxStreamFailures consecutive stream failures, the worker polls for a period before it
	// tries a stream again. The first period lasts minFallback. If streams keep failing, each
	// period is twice as long as the last, up to maxFallback.
	maxStreamFailures = 3
	minFallback       = time.Minute
	maxFallback       = 16 * time.Minute
)

var errStreamTimeout = errors.New("queuebox: work: stream timed out waiting for the server")

// deliver receives messages by streaming or polling until ctx is done or a permanent error occurs.
func (r *run) deliver(ctx context.Context) error {
	if r.config.polls() {
		return r.poll(ctx, time.Time{})
	}
	var (
		pause    = retryBackoff{base: 25 * time.Millisecond, limit: 2 * time.Second}
		fallback = minFallback
		failures = 0
		rejected rejections
	)
	for {
		s, err := r.stream(ctx)
		e, _ := compat.AsType[*Error](err)
		if err != nil {
			r.setConnection(err)
		}
		accepted := s.lastRecv.Load() > 0
		if accepted {
			rejected = rejections{}
		}
		switch {
		case ctx.Err() != nil:
			return nil //nolint:nilerr // cancellation is a normal shutdown
		case r.client.lifetime.Err() != nil:
			return ErrClosed
		case err == nil:
			failures = 0
		case e != nil && e.Code() == codes.Unimplemented:
			failures = maxStreamFailures
		case credentialRejected(err) && accepted:
			r.logger.InfoContext(ctx, "credential expired or changed; reopening the work stream", "error", err)
		case credentialRejected(err) && rejected.retry():
			r.logger.WarnContext(ctx, "credential rejected; retrying", "error", err)
		case isPermanent(err):
			return err
		case s.healthy():
			r.logger.WarnContext(ctx, "work stream interrupted; reconnecting", "error", err)
			failures = 0
		default:
			r.logger.WarnContext(ctx, "work stream failed", "error", err)
			failures++
		}
		if failures >= maxStreamFailures {
			r.logger.WarnContext(ctx, "work stream unavailable; falling back to polling", "for", fallback, "error", err)
			if err := r.poll(ctx, now().Add(fallback)); err != nil || ctx.Err() != nil {
				return err
			}
			failures = 0
			fallback = min(2*fallback, maxFallback)
			continue
		}
		if s.healthy() && s.ended.Sub(s.began) >= minHealthyAge {
			pause.failures = 0
			fallback = minFallback
		}
		var requested time.Duration
		if e != nil {
			requested = e.RetryDelay
		}
		if r.client.sleep(ctx, pause.next(requested)) != nil && ctx.Err() != nil {
			return nil //nolint:nilerr // cancellation is a normal shutdown
		}
	}
}

// session holds the state of one Work stream.
type session struct {
	run    *run
	stream grpc.BidiStreamingClient[queueboxv1.WorkRequest, queueboxv1.WorkResponse]
	// The began and ended fields record when the stream opened and closed. lastRecv is when the
	// latest frame arrived, in nanoseconds since the stream opened, or 0 if no frame has arrived.
	began, ended time.Time
	lastRecv     atomic.Int64
	delivered    bool
	// anchor is the send time of the latest request that the server has answered. The leases of
	// later deliveries count from it (K2).
	anchor time.Time
	// The worker acquires one concurrency slot for each message that it will request. The reserved
	// field counts slots whose messages have not been requested yet. The credit field counts
	// messages that have been requested but not yet delivered.
	credit, reserved atomic.Int64
	// session.consumeCredit signals creditUsed to wake session.send, which may then request more
	// messages. session.grant signals creditGranted whenever it adds credit. That signal wakes
	// consumeCredit if it is waiting because the server delivered more messages than requested.
	creditUsed, creditGranted chan struct{}
	// The draining channel is closed when the server reports that it is shutting down. The worker
	// then closes its sending side of the stream.
	draining chan struct{}
	// With ReleaseOnClose, lease renewals arrive on the renewals channel, and session.send writes
	// them to the stream. The channel named closed is closed when session.send returns. The pending
	// map holds a streamRenewal for each request that awaits a response, keyed by sequence number.
	// That of a ping has no items.
	renewals chan streamRenewal
	closed   chan struct{}
	pending  sync.Map
}

// healthy reports whether the stream worked before it ended: either it delivered a message, or the
// server responded and the stream stayed open for at least minHealthyAge.
func (s *session) healthy() bool {
	return s.delivered || s.lastRecv.Load() > 0 && s.ended.Sub(s.began) >= minHealthyAge
}

// stream opens a Work stream and runs it until it ends. The error is nil if the server closed the
// stream normally.
func (r *run) stream(ctx context.Context) (*session, error) {
	// Give the stream its own context, so that it can be closed gracefully after ctx is cancelled.
	lifetime, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	defer cancel(nil)
	stopLife := context.AfterFunc(r.client.lifetime, func() { cancel(ErrClosed) }) //nolint:contextcheck // closing the client also ends the stream
	defer stopLife()
	defer context.AfterFunc(r.settleCtx, func() { cancel(ErrStopped) })() //nolint:contextcheck // the stream also ends when StopTimeout expires
	// Opening the stream blocks while there is no connection, so abort it if ctx is cancelled.
	stopOpening := context.AfterFunc(ctx, func() { cancel(ErrStopped) })

	s := &session{run: r, began: now(), creditUsed: make(chan struct{}, 1), creditGranted: make(chan struct{}, 1), draining: make(chan struct{})}
	var err error
	s.stream, err = r.client.worker.Work(lifetime, grpc.WaitForReady(true))
	s.began = now()
	s.anchor = s.began
	if !stopOpening() && err == nil {
		err = context.Cause(lifetime)
	}
	if err != nil {
		s.ended = now()
		return s, s.cause(lifetime, err)
	}

	s.closed = make(chan struct{})
	if r.config.ReleaseOnClose {
		s.renewals = make(chan streamRenewal)
		r.renewer.moveTo(s)
	}
	go func() {
		defer close(s.closed)
		s.send(ctx, lifetime, cancel)
	}()
	err = s.receive(ctx)
	s.ended = now()
	cancel(nil) // stops the sender and closes the stream
	<-s.closed
	for range s.credit.Load() + s.reserved.Load() {
		<-r.slots
	}
	if errors.Is(err, io.EOF) {
		return s, nil
	}
	return s, s.cause(lifetime, err)
}

// cause returns the client's reason for cancelling the stream, if any, and otherwise the RPC error.
func (s *session) cause(lifetime context.Context, err error) error {
	switch cause := context.Cause(lifetime); {
	case errors.Is(cause, errStreamTimeout), errors.Is(cause, ErrClosed), errors.Is(cause, ErrStopped):
		return cause
	default:
		return fromRPC("work", err)
	}
}

// send writes all of the stream's outgoing frames. It requests more messages as concurrency slots
// become free, and pings the server if the stream is silent. It closes the sending side of the
// stream when the worker or the server shuts down. If the worker shuts down with ReleaseOnClose
// set, send first waits for running handlers, because closing the stream ends their leases.
func (s *session) send(ctx, lifetime context.Context, cancel context.CancelCauseFunc) {
	r := s.run
	req := &queueboxv1.WorkRequest{
		Start: &queueboxv1.WorkStart{
			Queue: r.config.Queue, WorkerId: r.config.WorkerID, LeaseMs: milliseconds(r.config.Lease), ReleaseOnClose: r.config.ReleaseOnClose,
		},
		Sequence: 1, // a nonzero sequence number makes the server respond
	}
	sequence := int64(1)
	watch := time.NewTimer(openTimeout)
	defer watch.Stop()
	pinged := false
	stopping := ctx.Done()
	for {
		if req != nil {
			if s.stream.Send(req) != nil {
				return // Recv reports the error
			}
		}
		req = nil
		if ctx.Err() != nil {
			if !r.config.ReleaseOnClose || s.credit.Load()+s.reserved.Load() >= int64(min(cap(r.slots), maxCredit)) {
				s.halfClose(lifetime, cancel)
				return
			}
			stopping = nil
		} else if req = s.grant(); req != nil {
			continue
		}
		free := r.slots
		if s.credit.Load()+s.reserved.Load() >= maxCredit {
			free = nil
		}
		select {
		case <-lifetime.Done():
			return
		case <-stopping:
		case renewal := <-s.renewals:
			sequence++
			renewal.sent = now()
			s.pending.Store(sequence, renewal)
			req = &queueboxv1.WorkRequest{Sequence: sequence, Renewals: renewal.items}
		case <-s.draining:
			s.halfClose(lifetime, cancel)
			return
		case <-s.creditUsed:
		case free <- struct{}{}:
			s.reserve()
		case <-watch.C:
			silence := now().Sub(s.began) - time.Duration(s.lastRecv.Load())
			if s.lastRecv.Load() == 0 && silence >= openTimeout || pinged && silence >= streamTimeout {
				cancel(errStreamTimeout)
				return
			}
			// If this process was paused, the silence is its own, so give the ping time to return.
			pinged = silence >= pingInterval
			sequence++
			s.pending.Store(sequence, streamRenewal{sent: now()})
			req = &queueboxv1.WorkRequest{Sequence: sequence}
			watch.Reset(pingInterval)
		}
	}
}

// reserve collects concurrency slots for the next request for messages. The caller has already
// taken one slot; reserve takes the other free slots and adds the total to s.reserved. It calls
// runtime.Gosched first, so that handlers that are about to finish can free their slots too.
func (s *session) reserve() {
	runtime.Gosched()
	n := int64(1)
	for limit := maxCredit - s.credit.Load() - s.reserved.Load(); n < limit; n++ {
		select {
		case s.run.slots <- struct{}{}:
			continue
		default:
		}
		break
	}
	s.reserved.Add(n)
}

// grant returns a frame that requests one message for each reserved concurrency slot, or nil if no
// slots are reserved. To avoid sending one frame per message, it also returns nil if fewer than a
// quarter of the slots are reserved and s.credit (messages requested but not yet delivered) exceeds
// the number of reserved slots.
func (s *session) grant() *queueboxv1.WorkRequest {
	n := s.reserved.Load()
	if n == 0 || 4*n < int64(cap(s.run.slots)) && s.credit.Load() > n {
		return nil
	}
	s.credit.Add(n)
	s.reserved.Add(-n)
	notify(s.creditGranted)
	return &queueboxv1.WorkRequest{Credit: int32(n)}
}

// closeTimeout returns how long the worker waits for messages in transit after it stops claiming.
func (r *run) closeTimeout() time.Duration { return min(r.config.StopTimeout/20, 10*time.Second) }

// halfClose closes the sending side of the stream. The server then sends any messages that it has
// already claimed for the worker, and ends the stream. halfClose cancels the stream if the server
// takes longer than closeTimeout.
func (s *session) halfClose(lifetime context.Context, cancel context.CancelCauseFunc) {
	if s.stream.CloseSend() != nil {
		return
	}
	timeout := time.NewTimer(s.run.closeTimeout())
	defer timeout.Stop()
	select {
	case <-lifetime.Done():
	case <-timeout.C:
		cancel(errStreamTimeout)
	}
}

// receive processes frames until the stream ends.
func (s *session) receive(ctx context.Context) error {
	left := false
	for {
		resp, err := s.stream.Recv()
		if err != nil {
			return err
		}
		received := now()
		if s.lastRecv.Swap(max(int64(received.Sub(s.began)), 1)) == 0 {
			s.run.setConnection(nil)
		}
		if len(resp.GetDeliveries()) > 0 {
			s.delivered = true
			if err := s.dispatch(ctx, resp.GetDeliveries(), received); err != nil {
				return err
			}
		}
		if pending, ok := s.pending.LoadAndDelete(resp.GetSequence()); ok {
			request := pending.(streamRenewal)
			if request.sent.After(s.anchor) {
				s.anchor = request.sent
			}
			if request.results != nil {
				request.results <- resp.GetRenewResults()
			}
		}
		for _, revoked := range resp.GetRevocations() {
			s.run.applyRevocation(revoked)
		}
		if resp.GetQueueUnknown() {
			s.run.warnUnknownQueue(ctx)
		}
		if resp.GetDraining() && !left {
			left = true
			close(s.draining) // keep receiving the messages that are already claimed (T5)
		}
	}
}

// dispatch creates a handle for each delivered message and starts processing it.
func (s *session) dispatch(ctx context.Context, deliveries []*queueboxv1.ClaimedMessage, received time.Time) error {
	r := s.run
	handles, err := r.renewer.newHandles(ctx, r.config.Lease, deliveries, s.anchor, received)
	if err != nil {
		return err
	}
	for _, h := range handles {
		r.startJob(ctx, h, s.consumeCredit(ctx))
	}
	return nil
}

// consumeCredit assigns a concurrency slot to a delivered message. Normally it uses the slot that
// was acquired when the message was requested. If the server delivered more messages than
// requested, it waits for a free slot, and returns false if ctx is done first.
func (s *session) consumeCredit(ctx context.Context) bool {
	for {
		if s.credit.Load() > 0 {
			left := s.credit.Add(-1) // cannot go negative: only this goroutine decrements
			if reserved := s.reserved.Load(); left <= reserved || left+1+reserved >= maxCredit {
				notify(s.creditUsed)
			}
			return true
		}
		select {
		case s.run.slots <- struct{}{}:
			return true
		case <-s.creditGranted:
		case <-ctx.Done():
			return false
		}
	}
}

// notify sends on c without blocking.
func notify(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// applyRevocation passes v to the matching handle, if any. The server sends a Revocation when a
// claim is lost or when cancellation of its message is requested (T6).
func (r *run) applyRevocation(v *queueboxv1.Revocation) {
	r.mu.Lock()
	var found *Handle
	for h := range r.handlerCancels {
		if *h.token == v.GetClaimToken() && h.message.ID == v.GetMessageId() {
			found = h
			break
		}
	}
	r.mu.Unlock()
	if found != nil {
		found.signal(v.GetClaimLost())
	}
}

// signal applies a Revocation from the Work stream. If the lost argument is true, it ends the
// claim. Otherwise it records a cancellation request.
func (h *Handle) signal(lost bool) {
	h.renewer.mu.Lock()
	defer h.renewer.mu.Unlock()
	switch {
	case h.state != held:
		// Ignore the signal. The claim has already ended, or a settlement is in progress and its
		// response will give the outcome.
	case lost:
		h.renewer.lose(h, signalledLoss())
	default:
		h.requestCancel()
	}
}
