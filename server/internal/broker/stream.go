package broker

import (
	"cmp"
	"context"
	"errors"
	"io"
	"sync"
	"time"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker/lease"
	"github.com/queuebox/queuebox/server/internal/telemetry"
)

const (
	// sendTimeout is how long one Send may block before its stream is closed (T4).
	sendTimeout = 10 * time.Second
	// reconnectGrace is how long a stream stays usable after the worker is asked to reconnect (T5).
	reconnectGrace = 2 * time.Second
)

// ErrDisconnected is the error that a [Stream] returns, or wraps, when its connection is lost.
var ErrDisconnected = errors.New("worker disconnected")

// Stream is a bidirectional connection to a worker, used by [Broker.Work] and [Broker.Heartbeat].
// One goroutine calls Recv and another calls Send. Either call may still be blocked when Work or
// Heartbeat returns, and the caller must then unblock it.
type Stream[Request any] interface {
	// Recv returns the next request, or io.EOF if there are no more. The broker may keep and modify
	// the request.
	Recv() (*Request, error)
	// Send delivers a response. It must return an error if the transport did not accept the
	// response.
	Send(*StreamResponse) error
}

// StreamResponse is sent to the worker on a stream. It responds to the request with the same
// Sequence. If Sequence is zero, it instead carries deliveries, revocations or a request to
// reconnect.
type StreamResponse struct {
	Sequence    int64
	Renewed     RenewResult
	Settled     []Settled
	Deliveries  ClaimResult
	Revocations []Revocation
	// Draining asks the worker to open a new stream. The server ends the current stream two seconds
	// later.
	Draining bool
	// Now is the database time, or zero if the database is unreachable.
	Now time.Time
	// QueueUnknown is set in the response to a Work stream's first request if the queue does not exist.
	QueueUnknown bool
}

// Revocation tells a worker to stop processing the claim identified by Ref and Token. If Lost is
// set, the claim has ended. Otherwise the claim is still held, but cancellation of its message was
// requested.
type Revocation = lease.Revocation

// session holds the server's state for one open Work or Heartbeat stream.
type session struct {
	*Broker
	caller access.Caller
	// watch tracks the claims that were delivered or renewed on this stream.
	watch     *lease.Watch
	account   *streamAccount
	sendQueue chan outgoing
	// drainSignal carries the response that asks the worker to reconnect. It is a separate channel
	// so that askToReconnect does not block when sendQueue is full.
	drainSignal chan *StreamResponse
	// stalled is closed when a Send exceeds sendTimeout. senderDone is closed when sendLoop returns.
	stalled, senderDone chan struct{}
}

type outgoing struct {
	resp *StreamResponse
	size int64        // bytes of stream memory to release after the Send
	sent chan<- error // if set, receives the result of Send; must be buffered
}

func (b *Broker) newSession(c access.Caller, queueLen int, claimEnded chan<- struct{}) *session {
	return &session{
		Broker: b, caller: c, watch: b.leases.Watch(claimEnded), account: b.memory.open(c.Principal.Owner(), c.FairnessKey),
		sendQueue: make(chan outgoing, queueLen), drainSignal: make(chan *StreamResponse, 1),
		stalled: make(chan struct{}), senderDone: make(chan struct{}),
	}
}

func (s *session) close() {
	s.account.close()
	s.watch.Close()
}

// admit reserves stream memory for a request of n bytes, or records the refusal.
func (s *session) admit(ctx context.Context, n int64) error {
	err := s.account.admit(n)
	if err != nil {
		s.access.OverShare(ctx, "stream_memory")
	}
	return err
}

// spawn runs f in a goroutine and returns a channel that receives f's result. If f panics, the
// channel receives an error.
func (s *session) spawn(f func() error) <-chan error {
	done := make(chan error, 1)
	go func() {
		var err error
		defer func() { done <- err }()
		defer s.metrics.Catch(&err)
		err = f()
	}()
	return done
}

// sendLoop sends responses, revocations and reconnect requests to the worker until sendQueue is
// closed, ctx ends or a send fails.
func (s *session) sendLoop(ctx context.Context, send func(*StreamResponse) error) error {
	defer close(s.senderDone)
	timeout := time.AfterFunc(s.sendTimeout, sync.OnceFunc(func() { close(s.stalled) }))
	defer timeout.Stop()
	for {
		timeout.Stop()
		var next outgoing
		select {
		case next.resp = <-s.drainSignal:
		case <-s.watch.Ready():
			rs, now := s.watch.Revocations()
			if len(rs) == 0 {
				continue
			}
			for _, r := range rs {
				s.metrics.Signalled(r.Lost)
			}
			next.resp = &StreamResponse{Revocations: rs, Now: now}
		case next = <-s.sendQueue:
			if next.resp == nil {
				return nil
			}
		case <-ctx.Done():
			return ctx.Err()
		}
		timeout.Reset(s.sendTimeout)
		err := func() (err error) {
			defer s.metrics.Catch(&err)
			return send(next.resp)
		}()
		s.account.release(next.size)
		if next.sent != nil {
			next.sent <- err
		}
		if err != nil {
			return err
		}
	}
}

// sendAndWait passes resp to sendLoop and returns the result of sending it. sendQueue must be
// unbuffered; otherwise sendLoop could exit with resp still queued, and the call would hang.
func (s *session) sendAndWait(ctx context.Context, resp *StreamResponse) error {
	sent := make(chan error, 1)
	select {
	case s.sendQueue <- outgoing{resp: resp, sent: sent}:
		return <-sent
	case <-s.senderDone:
		return ErrDisconnected
	case <-ctx.Done():
		return ctx.Err()
	}
}

// reconnectTimer returns a channel that fires at s.caller.ReconnectAt, or never if that is zero.
func (s *session) reconnectTimer() <-chan time.Time {
	if s.caller.ReconnectAt.IsZero() {
		return nil
	}
	return time.After(s.caller.ReconnectAt.Sub(s.now()))
}

// askToReconnect asks the worker to open a new stream. The returned channel fires when the grace
// period is over and this stream must end.
func (s *session) askToReconnect(ctx context.Context) <-chan time.Time {
	resp := &StreamResponse{Draining: true}
	_ = s.db.Clock.Fill(ctx, &resp.Now) // on failure, send the response with a zero Now
	s.drainSignal <- resp
	return time.After(reconnectGrace)
}

// stalledError returns the error that ends a stream whose client has stopped reading, and counts
// the stream in the metrics.
func (s *session) stalledError() error {
	s.metrics.SlowStreams.Inc()
	return api.Errorf(api.ReasonTooManyWaiters, "stream closed: the client did not read a response for %v; open a new stream and keep reading it", s.sendTimeout)
}

// process applies one request, renewals first because they are urgent. If storage fails, process
// reports the error on each affected item. The stream stays open, because the worker may still hold
// its claims.
func (s *session) process(ctx context.Context, sequence int64, queue string, rs []Renewal, ss []Settlement) (_ *StreamResponse, err error) {
	defer s.metrics.Catch(&err)
	renewed, err := s.renew(ctx, s.caller, queue, rs, s.watch)
	if err != nil {
		if ctx.Err() != nil {
			return nil, ctx.Err()
		}
		failure := api.AsError(err)
		for i := range renewed.Items {
			renewed.Items[i].Err = failure
		}
	}
	// A stream carries unrelated messages, so follow-up messages must not inherit the stream's
	// trace context.
	settled, err := s.settle(telemetry.WithoutTrace(ctx), s.caller, "settlements", ss)
	if err != nil {
		if ctx.Err() != nil {
			return nil, ctx.Err()
		}
		failure := api.AsError(err)
		for i := range settled.Items {
			settled.Items[i].Err = failure
		}
	}
	resp := &StreamResponse{Sequence: sequence, Renewed: renewed, Settled: settled.Items, Now: cmp.Or(settled.Now, renewed.Now)}
	_ = s.db.Clock.Fill(ctx, &resp.Now) // if the database is down, still respond, with a zero Now
	return resp, nil
}

// receive waits until the stream memory limit allows another request, and then reads one. It
// delays a request that exceeds the principal's rate limit.
func receive[R any](ctx context.Context, s *session, stream Stream[R]) (*R, error) {
	if err := s.account.waitToRead(ctx); err != nil {
		return nil, err
	}
	req, err := stream.Recv()
	if err != nil {
		return nil, err
	}
	s.access.ThrottleStreamRequest(ctx, s.caller.Principal)
	return req, s.access.Interrupted(ctx, &s.caller)
}

func ignoreEOF(err error) error {
	if errors.Is(err, io.EOF) {
		return nil
	}
	return err
}
