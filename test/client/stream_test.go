package client_test

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	queuebox "github.com/queuebox/queuebox/client/go"
	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/rawworker"
)

// running controls a worker that runs in the background.
type running struct {
	stop  context.CancelFunc
	ended chan error
}

func run(t *testing.T, c *queuebox.Client, config queuebox.WorkerConfig, handler queuebox.Handler) *running {
	t.Helper()
	ctx, stop := context.WithCancel(t.Context())
	r := &running{stop: stop, ended: make(chan error, 1)}
	w := queuebox.NewWorker(c, config)
	go func() { r.ended <- rawworker.Run(ctx, w, "q", handler) }()
	return r
}

func (r *running) end(t *testing.T) {
	t.Helper()
	r.stop()
	require.NoError(t, <-r.ended)
}

// hasUnfinished reports whether the queue has pending or processing messages.
func (w *fixture) hasUnfinished(t *testing.T) bool {
	t.Helper()
	resp, err := w.admin.ListMessages(t.Context(), &queueboxv1.ListMessagesRequest{
		Queue: "q", PageSize: 1, Filter: &queueboxv1.MessageFilter{
			States: []queueboxv1.MessageState{queueboxv1.MessageState_MESSAGE_STATE_PENDING, queueboxv1.MessageState_MESSAGE_STATE_PROCESSING},
		},
	})
	return err != nil || len(resp.GetMessages()) > 0
}

// Rules: K7
func TestStream_ShutdownUsesNoAttempt(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	c := w.dial(t, w.addr)
	var ids []string
	// Stop each worker while the server is still sending it messages. Leases last an hour, so the
	// test can finish only if each worker releases its unhandled messages at shutdown.
	for i := range 5 {
		ids = append(ids, w.fill(t, c, 200)...)
		var seen atomic.Int32
		enough := make(chan struct{})
		// A worker waits only a twentieth of StopTimeout for the messages in transit.
		r := run(t, c, queuebox.WorkerConfig{Concurrency: 50, Lease: time.Hour, StopTimeout: time.Hour}, func(context.Context, *queuebox.Handle) error {
			if seen.Add(1) == int32(20*(i+1)) {
				close(enough)
			}
			return nil
		})
		<-enough
		r.end(t)
	}
	r := run(t, c, queuebox.WorkerConfig{Concurrency: 50}, func(context.Context, *queuebox.Handle) error { return nil })
	require.Eventually(t, func() bool { return !w.hasUnfinished(t) }, hangTimeout, 20*time.Millisecond)
	r.end(t)
	for _, id := range ids {
		require.EqualValues(t, 1, w.message(t, id).GetAttempt())
	}
}

// Rules: T3
func TestStream_BrokenStreamsLoseNoMessages(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: reconnects many times")
	}
	t.Parallel()
	w := newFixture(t)
	direct := w.dial(t, w.addr)
	c := w.dial(t, w.proxy.Addr())
	const n = 400
	ids := w.fill(t, direct, n)
	var claims, settlements atomic.Int32
	onClaim := func(r storage.ClaimResult) {
		if len(r.Calls) > 0 && len(r.Calls[0].Messages) > 0 && claims.Add(1)%5 == 0 {
			w.proxy.Cut()
		}
	}
	onSettle := func(storage.SettleResult) {
		if settlements.Add(1)%7 == 0 {
			w.proxy.Cut()
		}
	}
	w.store.claimed.Store(&onClaim)
	w.store.settled.Store(&onSettle)
	list := func(state queueboxv1.MessageState, limit int32) []*queueboxv1.Message {
		resp, err := w.admin.ListMessages(t.Context(), &queueboxv1.ListMessagesRequest{
			Queue: "q", PageSize: limit, Filter: &queueboxv1.MessageFilter{States: []queueboxv1.MessageState{state}},
		})
		require.NoError(t, err)
		return resp.GetMessages()
	}
	var mu sync.Mutex
	done := map[string]int{}
	// Messages lost in transit stay leased. A short lease could also expire while a handler runs, so
	// use a long one. Revoke the remaining claims after the worker stops, and then start another.
	for round := 0; w.hasUnfinished(t); round++ {
		require.Less(t, round, 100, "the workers make no progress")
		r := run(t, c, queuebox.WorkerConfig{Concurrency: 16, Lease: time.Hour}, func(_ context.Context, h *queuebox.Handle) error {
			mu.Lock()
			defer mu.Unlock()
			done[h.Message().ID]++
			return nil
		})
		for end := time.Now().Add(2 * hangTimeout); len(list(queueboxv1.MessageState_MESSAGE_STATE_PENDING, 1)) > 0; {
			require.True(t, time.Now().Before(end), "the worker stopped claiming")
			time.Sleep(50 * time.Millisecond)
		}
		r.end(t)
		for _, m := range list(queueboxv1.MessageState_MESSAGE_STATE_PROCESSING, n) {
			// The call fails if the server has just released the claim.
			_, _ = w.admin.RevokeClaim(t.Context(), &queueboxv1.RevokeClaimRequest{Queue: "q", MessageId: m.GetMessageId(), ClaimTime: m.GetClaimTime()})
		}
	}
	for _, id := range ids {
		m := w.message(t, id)
		require.Equal(t, queueboxv1.MessageState_MESSAGE_STATE_COMPLETED, m.GetState())
		require.Equal(t, 1, done[id], "each message must be handled exactly once")
	}
	require.Greater(t, w.proxy.Accepted(), 5, "the proxy must have forced reconnects")
}
