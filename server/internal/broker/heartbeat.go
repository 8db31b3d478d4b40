package broker

import (
	"cmp"
	"context"
	"time"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
)

// heartbeatQueue is the number of unsent responses that a Heartbeat stream buffers. While the
// buffer is full, the server stops reading requests from the stream (T4).
const heartbeatQueue = 4

// HeartbeatRequest renews leases in one queue. A request without renewals is a ping.
type HeartbeatRequest struct {
	// Sequence must be positive. The response echoes it.
	Sequence int64
	Queue    string
	WorkerID string
	Renewals []Renewal
}

// Heartbeat serves a stream of lease renewals and responds to each request in order. Once the
// worker has renewed a claim on the stream, Heartbeat notifies the worker if that claim is revoked
// or its message is cancelled. Ending the stream does not affect any lease.
//
// Heartbeat returns nil after Recv returns io.EOF or shortly after asking the worker to reconnect.
// It returns an error if a request is invalid, the worker stops reading, or the caller's credential
// expires or is revoked. Errors from the stream are returned unchanged.
func (b *Broker) Heartbeat(ctx context.Context, c access.Caller, stream Stream[HeartbeatRequest]) (err error) {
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
	h := b.newSession(c, heartbeatQueue, nil)
	defer h.close()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	read := h.spawn(func() error { return h.readHeartbeats(ctx, stream) })
	sent := h.spawn(func() error { return h.sendLoop(ctx, stream.Send) })

	var grace <-chan time.Time
	aged := h.reconnectTimer()
	draining := b.draining
	for {
		select {
		case <-draining:
			aged = nil
			draining = nil
			grace = h.askToReconnect(ctx)
		case <-aged:
			aged = nil
			draining = nil
			grace = h.askToReconnect(ctx)
		case <-grace:
			return nil
		case <-h.stalled:
			return h.stalledError()
		case err := <-sent:
			if err != nil {
				return err
			}
			return <-read // the reader has closed sendQueue, and all responses are sent
		}
	}
}

func (s *session) readHeartbeats(ctx context.Context, stream Stream[HeartbeatRequest]) error {
	defer close(s.sendQueue)
	for {
		req, err := receive(ctx, s, stream)
		if err != nil {
			return ignoreEOF(err)
		}
		if err := req.validate(); err != nil {
			return err
		}
		size := requestBytes(req.Renewals, nil)
		if err := s.admit(ctx, size); err != nil {
			return err
		}
		resp, err := s.process(ctx, req.Sequence, req.Queue, req.Renewals, nil)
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

func (r *HeartbeatRequest) validate() error {
	var v api.Validator
	if r.Sequence < 1 {
		v.Invalid("sequence", "must be at least 1; 0 is reserved for server signals")
	}
	if len(r.Renewals) > 0 || r.Queue != "" {
		v.Queue("queue", r.Queue)
	}
	v.Name("worker_id", r.WorkerID)
	v.Count("renewals", len(r.Renewals))
	return v.Err()
}
