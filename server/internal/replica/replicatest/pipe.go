package replicatest

import (
	"context"
	"sync/atomic"
	"testing"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/broker"
)

// Pipe is an unbuffered in-memory Stream.
type Pipe[R any] struct {
	Requests  chan *R
	Responses chan *broker.StreamResponse
	// Recvs and Sends count the Recv and Send calls that have started.
	Recvs, Sends atomic.Int64
	done         <-chan struct{}
	Cancel       func()
	Result       chan error
}

// OpenPipe runs a stream handler on a new Pipe.
func OpenPipe[R any](t *testing.T, run func(context.Context, access.Caller, broker.Stream[R]) error) *Pipe[R] {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	p := &Pipe[R]{Requests: make(chan *R), Responses: make(chan *broker.StreamResponse), done: ctx.Done(), Cancel: cancel, Result: make(chan error, 1)}
	go func() {
		defer cancel()
		p.Result <- run(ctx, access.Caller{}, p)
	}()
	return p
}

// Recv implements broker.Stream.
func (p *Pipe[R]) Recv() (*R, error) {
	p.Recvs.Add(1)
	select {
	case r := <-p.Requests:
		return r, nil
	case <-p.done:
		return nil, context.Canceled
	}
}

// Send implements broker.Stream.
func (p *Pipe[R]) Send(r *broker.StreamResponse) error {
	p.Sends.Add(1)
	select {
	case p.Responses <- r:
		return nil
	case <-p.done:
		return context.Canceled
	}
}

// RoundTrip sends a request and returns the next response.
func (p *Pipe[R]) RoundTrip(r *R) *broker.StreamResponse {
	p.Requests <- r
	return <-p.Responses
}

// OpenWork opens a Work session on queue "q" and returns once it is waiting for its second request.
func (h *Replica) OpenWork() *Pipe[broker.WorkRequest] {
	h.T.Helper()
	p := OpenPipe(h.T, h.Work)
	p.Requests <- &broker.WorkRequest{Start: &broker.WorkStart{Queue: "q", ReleaseOnClose: true}}
	h.Eventually("the session is reading", func() bool { return p.Recvs.Load() == 2 })
	return p
}
