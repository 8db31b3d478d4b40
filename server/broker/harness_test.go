package broker

import (
	"context"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/sqlite"
	"github.com/queuebox/queuebox/test/testutil/faults"
)

// harness is a running broker on a SQLite file, with fault injection.
type harness struct {
	*Broker
	t      *testing.T
	faults *faults.Store
	path   string // of the SQLite file
}

func newHarness(t *testing.T, configure ...func(*Config)) *harness {
	t.Helper()
	path := filepath.Join(t.TempDir(), "q.db")
	store, err := sqlite.Open(t.Context(), sqlite.Config{Path: path})
	require.NoError(t, err)
	h := &harness{t: t, faults: faults.Wrap(store), path: path}
	cfg := DefaultConfig()
	cfg.Store, cfg.QueueDefaults.MinLease = h.faults, time.Millisecond
	for _, f := range configure {
		f(&cfg)
	}
	h.Broker, err = New(cfg)
	require.NoError(t, err)
	var wg sync.WaitGroup
	wg.Go(func() { h.Run(t.Context()) })
	t.Cleanup(func() {
		wg.Wait()
		require.NoError(t, store.Close())
	})
	return h
}

// add enqueues n messages to queue "q".
func (h *harness) add(n int) {
	h.t.Helper()
	_, err := h.Enqueue(h.t.Context(), Caller{}, slices.Repeat([]NewMessage{{Queue: "q"}}, n))
	require.NoError(h.t, err)
}

// take claims one message from queue "q".
func (h *harness) take() storage.Claimed {
	h.t.Helper()
	res, err := h.Claim(h.t.Context(), Caller{}, ClaimRequest{Queue: "q", Wait: time.Minute})
	require.NoError(h.t, err)
	require.Len(h.t, res.Messages, 1)
	return res.Messages[0]
}

func (h *harness) apply(s Settlement) error {
	_, _, err := h.SettleOne(h.t.Context(), Caller{}, s)
	return err
}

// snapshot returns all messages of queue "q".
func (h *harness) snapshot() []storage.Message {
	h.t.Helper()
	ms, _, err := h.ListMessages(h.t.Context(), Caller{}, ListRequest{Queue: "q", IncludePayload: true})
	require.NoError(h.t, err)
	return ms
}

func (h *harness) eventually(what string, ok func() bool) {
	h.t.Helper()
	require.Eventually(h.t, ok, 30*time.Second, time.Millisecond, what)
}

func complete(m storage.Claimed, followUps ...NewMessage) Settlement {
	return Settlement{Queue: "q", Claim: RefOf(m), Action: storage.ActionComplete, FollowUps: followUps}
}

func requireReason(t *testing.T, err error, want Reason) *Error {
	t.Helper()
	var e *Error
	require.ErrorAs(t, err, &e)
	require.Equal(t, want, e.Reason, "%v", err)
	return e
}

// count returns the value of a counter or gauge.
func count(c prometheus.Collector) int {
	reg := prometheus.NewRegistry()
	reg.MustRegister(c)
	families, _ := reg.Gather()
	m := families[0].GetMetric()[0]
	return int(m.GetCounter().GetValue() + m.GetGauge().GetValue())
}

// pipe is an unbuffered in-memory Stream.
type pipe[R any] struct {
	requests  chan *R
	responses chan *StreamResponse
	// recvs and sends count the Recv and Send calls that have started.
	recvs, sends atomic.Int64
	done         <-chan struct{}
	cancel       func()
	result       chan error
}

func openPipe[R any](t *testing.T, run func(context.Context, Caller, Stream[R]) error) *pipe[R] {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	p := &pipe[R]{requests: make(chan *R), responses: make(chan *StreamResponse), done: ctx.Done(), cancel: cancel, result: make(chan error, 1)}
	go func() {
		defer cancel()
		p.result <- run(ctx, Caller{}, p)
	}()
	return p
}

func (p *pipe[R]) Recv() (*R, error) {
	p.recvs.Add(1)
	select {
	case r := <-p.requests:
		return r, nil
	case <-p.done:
		return nil, context.Canceled
	}
}

func (p *pipe[R]) Send(r *StreamResponse) error {
	p.sends.Add(1)
	select {
	case p.responses <- r:
		return nil
	case <-p.done:
		return context.Canceled
	}
}

func (p *pipe[R]) roundTrip(r *R) *StreamResponse {
	p.requests <- r
	return <-p.responses
}

// work opens a Work session on queue "q" and returns once it is waiting for its second request.
func (h *harness) work() *pipe[WorkRequest] {
	h.t.Helper()
	p := openPipe(h.t, h.Work)
	p.requests <- &WorkRequest{Start: &WorkStart{Queue: "q", ReleaseOnClose: true}}
	h.eventually("the session is reading", func() bool { return p.recvs.Load() == 2 })
	return p
}
