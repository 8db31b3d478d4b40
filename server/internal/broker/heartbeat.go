package broker

import (
	"cmp"
	"context"
	"errors"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker/lease"
)

const (
	// heartbeatQueue is the number of unsent responses that a stream buffers. While the buffer is
	// full, the server stops reading requests from the stream (T4).
	heartbeatQueue = 4
	// sendTimeout is how long one Send may block before its stream is closed (T4).
	sendTimeout = 10 * time.Second
	// reconnectGrace is how long a stream stays usable after the worker is asked to reconnect (T5).
	reconnectGrace = 2 * time.Second
)

// ErrDisconnected is the error that a [Stream] returns, or wraps, when its connection is lost.
var ErrDisconnected = errors.New("worker disconnected")

// Stream is a bidirectional connection to a worker. One goroutine calls Recv and another calls Send.
// Either call may still be blocked when [Broker.Heartbeat] returns, and the caller must then unblock
// it.
type Stream interface {
	// Recv returns the next request, or io.EOF if there are no more. The broker may keep and modify
	// the request.
	Recv() (*HeartbeatRequest, error)
	// Send delivers a response. It must return an error if the transport did not accept the
	// response.
	Send(*HeartbeatResponse) error
}

// HeartbeatRequest renews leases in one queue. A request without renewals is a ping.
type HeartbeatRequest struct {
	// Sequence must be positive. The response echoes it.
	Sequence int64
	Queue    string
	Renewals []Renewal
	// ExpireOnClose, once set by any request, ends the leases that were last renewed on the stream
	// when the worker closes it or disconnects. Their attempts still count.
	ExpireOnClose bool
}

// HeartbeatResponse answers the request with the same Sequence. If Sequence is zero, it instead
// carries revocations or a request to reconnect.
type HeartbeatResponse struct {
	Sequence    int64
	Renewed     RenewResult
	Revocations []Revocation
	// Draining asks the worker to open a new stream. The server ends the current stream two seconds
	// later.
	Draining bool
	// Now is the database time, or zero if the database is unreachable or slow.
	Now time.Time
}

// Revocation tells a worker to stop processing the claim identified by Ref and Token. If Lost is
// set, the claim has ended. Otherwise the claim is still held, but cancellation of its message was
// requested.
type Revocation = lease.Revocation

// session holds the server's state for one open Heartbeat stream.
type session struct {
	*Broker
	caller access.Caller
	// watch tracks the claims that were renewed on this stream.
	watch     *lease.Watch
	account   *streamAccount
	sendQueue chan outgoing
	// drainSignal carries the response that asks the worker to reconnect. It is a separate channel
	// so that askToReconnect does not block when sendQueue is full.
	drainSignal chan *HeartbeatResponse
	// stalled is closed when a Send exceeds sendTimeout.
	stalled       chan struct{}
	expireOnClose atomic.Bool
}

type outgoing struct {
	resp *HeartbeatResponse
	size int64 // bytes of stream memory to release after the Send
}

// Heartbeat serves a stream of lease renewals and responds to each request in order. Once the
// worker has renewed a claim on the stream, Heartbeat notifies the worker if that claim is revoked
// or its message is cancelled.
//
// Heartbeat returns nil after Recv returns io.EOF or shortly after asking the worker to reconnect.
// It returns an error if a request is invalid, the worker stops reading, or the caller's credential
// expires or is revoked. Errors from the stream are returned unchanged.
func (b *Broker) Heartbeat(ctx context.Context, c access.Caller, stream Stream) (err error) {
	ctx, err = b.access.BeginUnscoped(ctx, &c, access.ActHeartbeat)
	if err = cmp.Or(c.Validate(), err); err != nil {
		return err
	}

	ctx, release, err := b.access.Hold(ctx, &c, access.StreamSlot)
	if err != nil {
		return err
	}
	defer release(&err)

	b.metrics.HeartbeatStreams.Inc()
	defer b.metrics.HeartbeatStreams.Dec()

	s := &session{
		Broker:      b,
		caller:      c,
		watch:       b.leases.Watch(),
		account:     b.memory.open(c.Principal.Owner(), c.FairnessKey),
		sendQueue:   make(chan outgoing, heartbeatQueue),
		drainSignal: make(chan *HeartbeatResponse, 1),
		stalled:     make(chan struct{}),
	}
	defer s.account.close()
	defer s.watch.Close()

	closedByWorker, err := s.serve(ctx, stream)
	if closedByWorker && s.expireOnClose.Load() {
		s.endLeases(ctx)
	}
	return err
}

// serve runs the stream until it must end, and reports whether the worker closed it or disconnected.
// That is false once the server has asked the worker to reconnect or the credential is invalid,
// because the worker may then continue on another stream.
func (s *session) serve(ctx context.Context, stream Stream) (closedByWorker bool, _ error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	read := s.spawn(func() error { return s.readLoop(ctx, stream) })
	sent := s.spawn(func() error { return s.sendLoop(ctx, stream.Send) })

	var grace <-chan time.Time
	aged := s.reconnectTimer()
	draining := s.draining
	for {
		select {
		case <-grace:
			return false, nil
		case <-s.stalled:
			return false, s.stalledError()
		case err := <-sent:
			if err == nil {
				err = <-read // the reader has closed sendQueue, and all responses are sent
			}
			left := err == nil || ctx.Err() != nil || errors.Is(err, ErrDisconnected)
			askedToReconnect := grace != nil
			return left && !askedToReconnect && s.access.CheckCredential(ctx, &s.caller) == nil, err
		case <-draining:
		case <-aged:
		}

		aged = nil
		draining = nil
		grace = s.askToReconnect(ctx)
	}
}

// readLoop processes requests and queues their responses until the stream ends.
func (s *session) readLoop(ctx context.Context, stream Stream) error {
	defer close(s.sendQueue)
	for {
		req, err := s.receive(ctx, stream)
		if errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}

		size := requestBytes(req.Renewals)
		if err := s.account.admit(size); err != nil {
			s.access.OverShare(ctx, "stream_memory")
			return err
		}

		resp, err := s.process(ctx, req)
		if err != nil {
			return err
		}
		select {
		case s.sendQueue <- outgoing{resp: resp, size: size}:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// receive waits until the stream memory limit allows another request, and then reads and validates
// one. It delays a request that exceeds the principal's rate limit.
func (s *session) receive(ctx context.Context, stream Stream) (*HeartbeatRequest, error) {
	if err := s.account.wait(ctx); err != nil {
		return nil, err
	}

	req, err := stream.Recv()
	if err != nil {
		return nil, err
	}

	s.access.ThrottleStreamRequest(ctx, s.caller.Principal)
	return req, cmp.Or(s.access.Interrupted(ctx, &s.caller), req.validate())
}

func (r *HeartbeatRequest) validate() error {
	var v api.Validator
	if r.Sequence < 1 {
		v.Invalid("sequence", "must be at least 1; 0 is reserved for server signals")
	}
	if len(r.Renewals) > 0 || r.Queue != "" {
		v.Queue("queue", r.Queue)
	}
	v.Count("renewals", len(r.Renewals))
	return v.Err()
}

// process applies one request. If storage fails, it reports the error on each item. The stream stays
// open, because the worker may still hold its claims.
func (s *session) process(ctx context.Context, req *HeartbeatRequest) (*HeartbeatResponse, error) {
	if req.ExpireOnClose {
		s.expireOnClose.Store(true)
	}

	renewed, err := s.renew(ctx, s.caller, req.Queue, req.Renewals, s.watch)
	if err != nil {
		if ctx.Err() != nil {
			return nil, ctx.Err()
		}
		failure := api.AsError(err)
		for i := range renewed.Items {
			renewed.Items[i].Err = failure
		}
	}

	resp := &HeartbeatResponse{Sequence: req.Sequence, Renewed: renewed, Now: renewed.Now}
	s.db.Clock.FillPromptly(ctx, &resp.Now)
	return resp, nil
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
func (s *session) sendLoop(ctx context.Context, send func(*HeartbeatResponse) error) error {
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
			next.resp = &HeartbeatResponse{Revocations: rs, Now: now}
		case next = <-s.sendQueue:
			if next.resp == nil {
				return nil
			}
		case <-ctx.Done():
			return ctx.Err()
		}

		timeout.Reset(s.sendTimeout)
		err := send(next.resp)
		s.account.release(next.size)
		if err != nil {
			return err
		}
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
	resp := &HeartbeatResponse{Draining: true}
	s.db.Clock.FillPromptly(ctx, &resp.Now)
	s.drainSignal <- resp
	return time.After(reconnectGrace)
}

// stalledError returns the error that ends a stream whose client has stopped reading, and counts
// the stream in the metrics.
func (s *session) stalledError() error {
	s.metrics.SlowStreams.Inc()
	return api.Errorf(api.ReasonOverloaded, "stream closed: the client did not read a response for %v; open a new stream and keep reading it", s.sendTimeout)
}
