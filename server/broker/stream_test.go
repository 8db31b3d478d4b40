package broker

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/test/testutil/faults"
)

// flood sends requests without reading responses until the session ends.
func flood[R any](t *testing.T, p *pipe[R], req R) (accepted int) {
	t.Helper()
	for ; ; accepted++ {
		select {
		case p.requests <- new(req):
		case err := <-p.result:
			_ = requireReason(t, err, ReasonTooManyWaiters)
			return accepted
		}
	}
}

func TestT4SlowReaderIsDisconnected(t *testing.T) {
	h := newHarness(t)
	h.sendTimeout = 300 * time.Millisecond
	require.LessOrEqual(t, flood(t, openPipe(t, h.Heartbeat), HeartbeatRequest{Sequence: 1}), heartbeatQueue+2)
	require.LessOrEqual(t, flood(t, h.work(), WorkRequest{Sequence: 1}), maxConcurrentRequests+1)
	require.Equal(t, 2, count(h.env.metrics.slowStreams))
}

func TestC15UnsentDeliveryIsUnclaimed(t *testing.T) {
	h := newHarness(t)
	h.add(1)
	p := h.work()
	p.requests <- &WorkRequest{Credit: 5}
	h.eventually("the delivery is being sent", func() bool { return p.sends.Load() == 1 })
	p.cancel()
	require.ErrorIs(t, <-p.result, context.Canceled)
	require.EqualValues(t, 1, h.take().Message.Attempt, "the attempt is refunded")
	require.Zero(t, h.env.leases.Watched())
	require.Zero(t, count(h.env.metrics.workDelivered))
}

// After a long database outage, the server ends the Work stream. The leases stay valid, because
// ReleaseOnClose applies only when the worker ends the stream.
func TestD3WorkEndsAfterLongOutageAndKeepsLeases(t *testing.T) {
	h := newHarness(t, func(c *Config) { c.MaxWait = 50 * time.Millisecond })
	require.Equal(t, 30*time.Second, h.claimRetryTimeout, "documented in docs/reference/work-stream.md")
	h.claimRetryTimeout = 300 * time.Millisecond
	h.add(2)
	p := h.work()
	m := p.roundTrip(&WorkRequest{Credit: 1}).Deliveries.Messages[0]
	before, began := h.snapshot(), time.Now()

	h.faults.Inject(faults.Claim, faults.Fault{Refuse: true})
	p.requests <- &WorkRequest{Credit: 1}
	_ = requireReason(t, <-p.result, ReasonStorageUnavailable)
	require.GreaterOrEqual(t, time.Since(began), h.claimRetryTimeout)
	require.Equal(t, before, h.snapshot())
	require.Zero(t, count(h.env.metrics.workStreams))
	require.Zero(t, count(h.env.metrics.workLeasesEnded))
	require.NoError(t, h.apply(complete(m)))
}

// Stream memory runs out while the sessions are already blocked in Recv. Backpressure cannot stop
// their next requests, so large ones must be rejected.
func TestT4LargeRequestsAreRejectedAtMemoryLimit(t *testing.T) {
	const limit = 16 << 20
	h := newHarness(t, func(c *Config) { c.MaxStreamBytes = limit })
	h.add(2)
	m := h.take()
	large, renewal := complete(m), []Renewal{{Claim: RefOf(m)}}
	large.Result = make([]byte, smallRequest)
	work, small, heartbeat := h.work(), h.work(), openPipe(t, h.Heartbeat)
	h.eventually("the session is reading", func() bool { return heartbeat.recvs.Load() == 1 })
	other := h.memory.open("", "other")
	other.acquire(limit)
	before := h.snapshot()

	work.requests <- &WorkRequest{Sequence: 1, Credit: 1, Settlements: []Settlement{large}}
	heartbeat.requests <- &HeartbeatRequest{Sequence: 1, Queue: "q", Renewals: slices.Repeat(renewal, 1000)}
	_ = requireReason(t, <-work.result, ReasonTooManyWaiters)
	_ = requireReason(t, <-heartbeat.result, ReasonTooManyWaiters)
	require.Equal(t, limit, count(h.env.metrics.streamBytes))
	require.Equal(t, before, h.snapshot())
	require.NoError(t, small.roundTrip(&WorkRequest{Sequence: 1, Renewals: renewal}).Renewed.Items[0].Err)

	other.close()
	require.NoError(t, h.work().roundTrip(&WorkRequest{Sequence: 1, Settlements: []Settlement{large}}).Settled[0].Err)
	h.eventually("all memory is released", func() bool {
		used, keys := h.memory.usage()
		return used == 0 && keys == 0
	})
}

func TestT4WorkClaimsNothingAtMemoryLimit(t *testing.T) {
	h := newHarness(t, func(c *Config) { c.MaxStreamBytes = 10 })
	h.add(3)
	p, other, before := h.work(), h.memory.open("", "other"), h.snapshot()
	other.acquire(10)
	p.requests <- &WorkRequest{Credit: 3}
	require.Never(t, func() bool { return h.faults.Calls(faults.Claim) > 0 }, 100*time.Millisecond, time.Millisecond)
	require.Zero(t, h.WaitingClaims())
	require.Equal(t, before, h.snapshot())
	other.close()
	require.Len(t, (<-p.responses).Deliveries.Messages, 3)
}

// A unary Renew shortens a lease without the Work stream's knowledge. The payload must still stop
// counting toward MaxOutstandingBytes, even though no other worker reclaims the message.
func TestT3LeaseShortenedOutsideStreamFreesOutstandingBytes(t *testing.T) {
	h := newHarness(t)
	_, err := h.EnqueueOne(t.Context(), Caller{}, NewMessage{Queue: "q", Payload: []byte("x")})
	require.NoError(t, err)
	p := openPipe(t, h.Work)
	start := &WorkStart{Queue: "q", Lease: time.Second, MaxOutstandingBytes: 1}
	m := p.roundTrip(&WorkRequest{Start: start, Credit: 2}).Deliveries.Messages[0]
	h.eventually("the delivery is recorded", func() bool { return count(h.env.metrics.workDelivered) == 1 })
	_, err = h.Renew(t.Context(), Caller{}, "q", []Renewal{{Claim: RefOf(m), Lease: time.Millisecond}})
	require.NoError(t, err)
	h.eventually("the message is redelivered", func() bool { return p.sends.Load() == 2 })
	require.EqualValues(t, 2, (<-p.responses).Deliveries.Messages[0].Message.Attempt)
}
