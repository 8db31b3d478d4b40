package replicatest

import (
	"context"
	"sync/atomic"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker"
	"github.com/queuebox/queuebox/storage"
)

// Pipe is an unbuffered in-memory Stream.
type Pipe struct {
	Requests  chan *broker.HeartbeatRequest
	Responses chan *broker.HeartbeatResponse
	// Recvs and Sends count the Recv and Send calls that have started.
	Recvs, Sends atomic.Int64
	done         <-chan struct{}
	Cancel       func()
	Result       chan error
}

// OpenPipe opens a Heartbeat stream for c.
func (h *Replica) OpenPipe(c access.Caller) *Pipe {
	ctx, cancel := context.WithCancel(h.T.Context())
	p := &Pipe{Requests: make(chan *broker.HeartbeatRequest), Responses: make(chan *broker.HeartbeatResponse), done: ctx.Done(), Cancel: cancel, Result: make(chan error, 1)}
	go func() {
		defer cancel()
		p.Result <- h.Heartbeat(ctx, c, p)
	}()
	return p
}

// Recv implements broker.Stream.
func (p *Pipe) Recv() (*broker.HeartbeatRequest, error) {
	p.Recvs.Add(1)
	select {
	case r := <-p.Requests:
		return r, nil
	case <-p.done:
		return nil, context.Canceled
	}
}

// Send implements broker.Stream.
func (p *Pipe) Send(r *broker.HeartbeatResponse) error {
	p.Sends.Add(1)
	select {
	case p.Responses <- r:
		return nil
	case <-p.done:
		return context.Canceled
	}
}

// RoundTrip sends a request and returns the next response.
func (p *Pipe) RoundTrip(r *broker.HeartbeatRequest) *broker.HeartbeatResponse {
	p.Requests <- r
	return <-p.Responses
}

// OpenHeartbeat opens a stream with ExpireOnClose, and renews a claim of queue "q" on it.
func (h *Replica) OpenHeartbeat(c access.Caller, m storage.Claimed) *Pipe {
	h.T.Helper()
	p := h.OpenPipe(c)
	req := &broker.HeartbeatRequest{Sequence: 1, Queue: "q", Renewals: []broker.Renewal{{Claim: api.RefOf(m)}}, ExpireOnClose: true}
	require.NoError(h.T, p.RoundTrip(req).Renewed.Items[0].Err)
	return p
}
