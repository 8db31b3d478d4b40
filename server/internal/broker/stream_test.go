package broker_test

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker"
	"github.com/queuebox/queuebox/server/internal/replica/replicatest"
	"github.com/queuebox/queuebox/server/options"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/faults"
)

func TestT4SlowReaderIsDisconnected(t *testing.T) {
	h := replicatest.New(t)
	h.SetSendTimeout(300 * time.Millisecond)
	require.LessOrEqual(t, flood(t, replicatest.OpenPipe(t, h.Heartbeat), broker.HeartbeatRequest{Sequence: 1}), broker.HeartbeatQueue+2)
	require.LessOrEqual(t, flood(t, h.OpenWork(), broker.WorkRequest{Sequence: 1}), broker.MaxConcurrentRequests+1)
	require.Equal(t, 2, replicatest.Count(h.Metrics.SlowStreams))
}

func TestC15UnsentDeliveryIsUnclaimed(t *testing.T) {
	h := replicatest.New(t)
	h.Add(1)
	p := h.OpenWork()
	p.Requests <- &broker.WorkRequest{Credit: 5}
	h.Eventually("the delivery is being sent", func() bool { return p.Sends.Load() == 1 })
	p.Cancel()
	require.ErrorIs(t, <-p.Result, context.Canceled)
	require.EqualValues(t, 1, h.Take().Message.Attempt, "the attempt is refunded")
	require.Zero(t, h.WatchedClaims())
	require.Zero(t, replicatest.Count(h.Metrics.WorkDelivered))
}

// After a long database outage, the server ends the Work stream. The leases stay valid, because
// ReleaseOnClose applies only when the worker ends the stream.
func TestD3WorkEndsAfterLongOutageAndKeepsLeases(t *testing.T) {
	h := replicatest.New(t, func(c *options.Options) { c.MaxWait = 50 * time.Millisecond })
	const timeout = 300 * time.Millisecond
	require.Equal(t, 30*time.Second, h.SwapClaimRetryTimeout(timeout), "documented in docs/reference/work-stream.md")
	h.Add(2)
	p := h.OpenWork()
	m := p.RoundTrip(&broker.WorkRequest{Credit: 1}).Deliveries.Messages[0]
	before, began := h.Snapshot(), time.Now()

	h.Store.Inject(faults.Claim, faults.Fault{Refuse: true})
	p.Requests <- &broker.WorkRequest{Credit: 1}
	_ = replicatest.RequireReason(t, <-p.Result, api.ReasonStorageUnavailable)
	require.GreaterOrEqual(t, time.Since(began), timeout)
	require.Equal(t, before, h.Snapshot())
	require.Zero(t, replicatest.Count(h.Metrics.WorkStreams))
	require.Zero(t, replicatest.Count(h.Metrics.WorkLeasesEnded))
	require.NoError(t, h.Apply(replicatest.Complete(m)))
}

// Stream memory runs out while the sessions are already blocked in Recv. Backpressure cannot stop
// their next requests, so large ones must be rejected.
func TestT4LargeRequestsAreRejectedAtMemoryLimit(t *testing.T) {
	const limit = 16 << 20
	h := replicatest.New(t, func(c *options.Options) { c.MaxStreamBytes = limit })
	h.Add(2)
	m := h.Take()
	large, renewal := replicatest.Complete(m), []broker.Renewal{{Claim: api.RefOf(m)}}
	large.Result = make([]byte, broker.SmallRequest)
	work, small, heartbeat := h.OpenWork(), h.OpenWork(), replicatest.OpenPipe(t, h.Heartbeat)
	h.Eventually("the session is reading", func() bool { return heartbeat.Recvs.Load() == 1 })
	release := h.HoldStreamMemory(limit)
	before := h.Snapshot()

	work.Requests <- &broker.WorkRequest{Sequence: 1, Credit: 1, Settlements: []broker.Settlement{large}}
	heartbeat.Requests <- &broker.HeartbeatRequest{Sequence: 1, Queue: "q", Renewals: slices.Repeat(renewal, 1000)}
	_ = replicatest.RequireReason(t, <-work.Result, api.ReasonTooManyWaiters)
	_ = replicatest.RequireReason(t, <-heartbeat.Result, api.ReasonTooManyWaiters)
	require.Equal(t, limit, replicatest.Count(h.Metrics.StreamBytes))
	require.Equal(t, before, h.Snapshot())
	require.NoError(t, small.RoundTrip(&broker.WorkRequest{Sequence: 1, Renewals: renewal}).Renewed.Items[0].Err)

	release()
	require.NoError(t, h.OpenWork().RoundTrip(&broker.WorkRequest{Sequence: 1, Settlements: []broker.Settlement{large}}).Settled[0].Err)
	h.Eventually("all memory is released", func() bool {
		used, keys := h.StreamMemory()
		return used == 0 && keys == 0
	})
}

func TestT4WorkClaimsNothingAtMemoryLimit(t *testing.T) {
	h := replicatest.New(t, func(c *options.Options) { c.MaxStreamBytes = 10 })
	h.Add(3)
	p, before := h.OpenWork(), h.Snapshot()
	release := h.HoldStreamMemory(10)
	p.Requests <- &broker.WorkRequest{Credit: 3}
	require.Never(t, func() bool { return h.Store.Calls(faults.Claim) > 0 }, 100*time.Millisecond, time.Millisecond)
	require.Zero(t, h.WaitingClaims())
	require.Equal(t, before, h.Snapshot())
	release()
	require.Len(t, (<-p.Responses).Deliveries.Messages, 3)
}

// A unary Renew shortens a lease without the Work stream's knowledge. The payload must still stop
// counting toward MaxOutstandingBytes, even though no other worker reclaims the message.
func TestT3LeaseShortenedOutsideStreamFreesOutstandingBytes(t *testing.T) {
	h := replicatest.New(t)
	_, err := h.EnqueueOne(t.Context(), access.Caller{}, storage.NewMessage{Queue: "q", Payload: []byte("x")})
	require.NoError(t, err)
	p := replicatest.OpenPipe(t, h.Work)
	start := &broker.WorkStart{Queue: "q", Lease: time.Second, MaxOutstandingBytes: 1}
	m := p.RoundTrip(&broker.WorkRequest{Start: start, Credit: 2}).Deliveries.Messages[0]
	h.Eventually("the delivery is recorded", func() bool { return replicatest.Count(h.Metrics.WorkDelivered) == 1 })
	_, err = h.Renew(t.Context(), access.Caller{}, "q", []broker.Renewal{{Claim: api.RefOf(m), Lease: time.Millisecond}})
	require.NoError(t, err)
	h.Eventually("the message is redelivered", func() bool { return p.Sends.Load() == 2 })
	require.EqualValues(t, 2, (<-p.Responses).Deliveries.Messages[0].Message.Attempt)
}

// flood sends requests without reading responses until the session ends.
func flood[R any](t *testing.T, p *replicatest.Pipe[R], req R) (accepted int) {
	t.Helper()
	for ; ; accepted++ {
		select {
		case p.Requests <- new(req):
		case err := <-p.Result:
			_ = replicatest.RequireReason(t, err, api.ReasonTooManyWaiters)
			return accepted
		}
	}
}
