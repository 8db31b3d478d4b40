package queuebox

import (
	"context"
	"errors"
	"io"
	"runtime"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

const (
	// maxCredit limits a stream's outstanding credit, the number of messages requested but not yet
	// delivered.
	maxCredit = 50_000
	// A silent stream is pinged after pingAfter and closed after streamTimeout. The first frame
	// must be acknowledged within openTimeout, which detects proxies that buffer streams.
	pingAfter     = 20 * time.Second
	streamTimeout = 40 * time.Second
	openTimeout   = 10 * time.Second
	// minHealthyAge is how long a stream without deliveries must last to count as healthy.
	minHealthyAge = 5 * time.Second
	// After maxStreamFailures consecutive failures, the worker falls back to polling. The fallback
	// period doubles each time, from minFallback to maxFallback.
	maxStreamFailures = 3
	minFallback       = time.Minute
	maxFallback       = 16 * time.Minute
	// closeTimeout limits the wait for the server to end a half-closed stream.
	closeTimeout = 2 * time.Second
)

var errStreamTimeout = errors.New("queuebox: work: stream timed out waiting for the server")

// deliver receives messages by streaming or polling until ctx is done or a permanent error occurs.
func (r *run) deliver(ctx context.Context) error {
	if r.config.Delivery == DeliverPoll || r.config.MaxBytes != 0 {
		return r.poll(ctx, time.Time{})
	}
	var (
		pause    = retryBackoff{base: 25 * time.Millisecond, limit: 2 * time.Second}
		fallback = minFallback
		failures = 0
	)
	for {
		if !r.waitForSlot(ctx) {
			return nil
		}
		s, err := r.stream(ctx)
		e, _ := errors.AsType[*Error](err)
		switch {
		case ctx.Err() != nil:
			return nil //nolint:nilerr // cancellation is a normal shutdown
		case r.client.lifetime.Err() != nil:
			return ErrClosed
		case err == nil:
			failures = 0
		case e != nil && e.Code() == codes.Unimplemented:
			failures = maxStreamFailures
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
			failures, fallback = 0, min(2*fallback, maxFallback)
			continue
		}
		if s.healthy() && s.ended.Sub(s.began) >= minHealthyAge {
			pause.failures, fallback = 0, minFallback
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

// waitForSlot blocks until a slot is free, without taking it. It returns false if ctx is done.
func (r *run) waitForSlot(ctx context.Context) bool {
	select {
	case <-ctx.Done():
		return false
	case r.slots <- struct{}{}:
		<-r.slots
		return ctx.Err() == nil
	}
}

// session holds the state of one Work stream.
type session struct {
	run    *run
	stream grpc.BidiStreamingClient[queueboxv1.WorkRequest, queueboxv1.WorkResponse]
	// lastRecv is the arrival time of the latest frame in nanoseconds since began, or 0 if none has
	// arrived.
	began, ended time.Time
	lastRecv     atomic.Int64
	delivered    bool
	// credit counts slots offered to the server but not yet filled. reserved counts slots acquired
	// but not yet offered.
	credit, reserved atomic.Int64
	// creditUsed wakes the sender to grant more credit. creditGranted wakes the receiver if it is
	// holding a message that exceeded the credit.
	creditUsed, creditGranted chan struct{}
	// draining is closed to make the sender half-close the stream.
	draining chan struct{}
}

// healthy reports whether the stream delivered a message, or responded and lasted for
// minHealthyAge.
func (s *session) healthy() bool {
	return s.delivered || s.lastRecv.Load() > 0 && s.ended.Sub(s.began) >= minHealthyAge
}

// stream opens a Work stream and runs it until it ends. The error is nil if the server closed the
// stream normally.
func (r *run) stream(ctx context.Context) (*session, error) {
	// The stream outlives ctx so that it can be closed gracefully.
	lifetime, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	defer cancel(nil)
	stopLife := context.AfterFunc(r.client.lifetime, func() { cancel(ErrClosed) }) //nolint:contextcheck // closing the client also ends the stream
	defer stopLife()
	// Opening blocks while there is no connection, so ctx must be able to abort this step.
	stopOpening := context.AfterFunc(ctx, func() { cancel(ErrStopped) })

	s := &session{run: r, began: now(), creditUsed: make(chan struct{}, 1), creditGranted: make(chan struct{}, 1), draining: make(chan struct{})}
	var err error
	s.stream, err = r.client.worker.Work(lifetime, grpc.WaitForReady(true))
	s.began = now()
	if !stopOpening() && err == nil {
		err = context.Cause(lifetime)
	}
	if err != nil {
		s.ended = now()
		return s, s.cause(lifetime, err)
	}

	sent := make(chan struct{})
	go func() {
		defer close(sent)
		s.send(ctx, lifetime, cancel)
	}()
	err = s.receive(ctx)
	s.ended = now()
	cancel(nil) // stops the sender and closes the stream
	<-sent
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

// send grants credit for free slots, pings a silent stream, and half-closes the stream on shutdown
// or drain.
func (s *session) send(ctx, lifetime context.Context, cancel context.CancelCauseFunc) {
	r := s.run
	req := &queueboxv1.WorkRequest{
		Start:    &queueboxv1.WorkStart{Queue: r.config.Queue, WorkerId: r.config.WorkerID, LeaseMs: milliseconds(r.config.Lease)},
		Sequence: 1, // a nonzero sequence requests an acknowledgement
	}
	sequence := int64(1)
	watch := time.NewTimer(openTimeout)
	defer watch.Stop()
	requested := true
	for {
		if req != nil {
			if s.stream.Send(req) != nil {
				return // Recv reports the error
			}
		}
		if req = s.grant(); req != nil {
			continue
		}
		free := r.slots
		if s.credit.Load()+s.reserved.Load() >= maxCredit {
			free = nil
		}
		select {
		case <-lifetime.Done():
			return
		case <-ctx.Done():
			s.halfClose(lifetime, cancel)
			return
		case <-s.draining:
			s.halfClose(lifetime, cancel)
			return
		case <-s.creditUsed:
		case free <- struct{}{}:
			if ctx.Err() != nil {
				<-r.slots
				continue
			}
			s.reserve()
		case <-watch.C:
			silence := now().Sub(s.began) - time.Duration(s.lastRecv.Load())
			switch {
			case s.lastRecv.Load() == 0 && silence >= openTimeout, requested && silence >= streamTimeout:
				cancel(errStreamTimeout)
				return
			case silence >= pingAfter && !requested:
				sequence++
				req = &queueboxv1.WorkRequest{Sequence: sequence}
				requested = true
			case silence < pingAfter:
				requested = false
			}
			watch.Reset(pingAfter / 2)
		}
	}
}

// reserve adds the slot just acquired, and all other free slots, to s.reserved. It yields first so
// that handlers about to finish can be covered by the same frame.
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

// grant returns a frame that turns the reserved slots into credit. To avoid one frame per message,
// it returns nil while they are fewer than both the outstanding credit and a quarter of all slots.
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

// halfClose closes the sending side and waits briefly for the server to flush its deliveries and
// end the stream.
func (s *session) halfClose(lifetime context.Context, cancel context.CancelCauseFunc) {
	if s.stream.CloseSend() != nil {
		return
	}
	timeout := time.NewTimer(min(closeTimeout, s.run.config.StopTimeout/20))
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
		s.lastRecv.Store(max(int64(received.Sub(s.began)), 1))
		if len(resp.GetDeliveries()) > 0 {
			s.delivered = true
			if err := s.dispatch(ctx, resp.GetDeliveries(), received); err != nil {
				return err
			}
		}
		for _, revoked := range resp.GetRevocations() {
			s.run.revoked(revoked)
		}
		if resp.GetDraining() && !left {
			left = true
			close(s.draining) // keep receiving the messages that are already claimed (T5)
		}
	}
}

// dispatch starts a job for each delivery.
func (s *session) dispatch(ctx context.Context, deliveries []*queueboxv1.ClaimedMessage, received time.Time) error {
	r := s.run
	handles, err := r.client.newHandles(ctx, ClaimOptions{Queue: r.config.Queue, Lease: r.config.Lease}, deliveries, received)
	if err != nil {
		return err
	}
	for _, h := range handles {
		r.begin(ctx, h, s.slot(ctx))
	}
	return nil
}

// slot consumes one credit for a delivered message. If the server exceeded its credit, slot waits
// for a free slot instead. It returns false if ctx is done first.
func (s *session) slot(ctx context.Context) bool {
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

// revoked forwards a lost-claim or cancellation signal to the matching handle, if any (T6).
func (r *run) revoked(v *queueboxv1.Revocation) {
	r.mu.Lock()
	var found *Handle
	for h := range r.live {
		if h.token == v.GetClaimToken() && h.message.ID == v.GetMessageId() {
			found = h
			break
		}
	}
	r.mu.Unlock()
	if found != nil {
		found.signal(v.GetClaimLost())
	}
}

// signal applies a lost-claim signal or, if lost is false, a cancellation request.
func (h *Handle) signal(lost bool) {
	h.renewer.mu.Lock()
	defer h.renewer.mu.Unlock()
	switch {
	case h.state != held:
		// The settlement's response determines the outcome.
	case lost:
		h.renewer.lose(h, signalledLoss())
	default:
		h.requestCancel()
	}
}
