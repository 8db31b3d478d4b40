package server

import (
	"context"
	"fmt"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/testutil/faults"
	"github.com/queuebox/queuebox/test/testutil/worktest"
)

func TestT3ReleaseOnCloseIsBatchedAcrossStreams(t *testing.T) {
	const n = 20
	h := serve(t)
	ctx, cancel := context.WithCancel(h.ctx())
	defer cancel()
	for range n {
		h.enqueueMany(1)
		h.work(ctx, 1, func(s *queueboxv1.WorkStart) { s.ReleaseOnClose = true }).Take(1)
	}
	renewals := 0
	var first sync.Once
	waiting := func() int { return h.value(`queuebox_batch_waiting{lane="renew"}`) }
	h.faults.Inject(faults.Renew, faults.Fault{OnCall: func() {
		renewals++ // no lock needed: the renew lane runs one statement at a time
		first.Do(func() { h.eventually("the other renewals are queued", func() bool { return waiting() == n-1 }) })
	}})
	cancel()
	h.eventually("all leases have ended", func() bool { return h.metric("queuebox_work_leases_ended_total 20") })
	h.faults.Clear()
	require.LessOrEqual(t, renewals, 3)
	out, err := h.Claim(h.ctx(), &queueboxv1.ClaimRequest{Queue: "q", MaxMessages: n, WaitMs: 5000})
	require.NoError(t, err)
	require.NotEmpty(t, out.GetMessages())
}

func TestD8DisconnectLogsNoInternalError(t *testing.T) {
	h := serve(t)
	h.enqueueMany(2)
	ctx, cancel := context.WithCancel(h.ctx())
	defer cancel()
	w := h.work(ctx, 2, func(*queueboxv1.WorkStart) {})
	ms := w.Take(2)
	gate := make(chan struct{})
	h.faults.Inject(faults.Settle, faults.Fault{OnCall: func() { <-gate }})
	w.Write(worktest.Completions(1, ms[0]))
	h.eventually("the first settlement is running", func() bool { return h.faults.Calls(faults.Settle) > 0 })
	w.Write(worktest.Completions(2, ms[1]))
	waiting := func() int { return h.value(`queuebox_batch_waiting{lane="settle"}`) }
	h.eventually("the second settlement is queued", func() bool { return waiting() == 1 })
	cancel()
	h.eventually("the second settlement has been cancelled", func() bool { return waiting() == 0 })
	close(gate)
	h.eventually("the stream has closed", func() bool { return h.metric("queuebox_work_streams 0") })
	require.NotContains(t, h.log.String(), "internal error")
}

// A settlement can wait seconds for a row lock, which must not delay a later renewal.
func TestR5RenewalOvertakesBlockedSettlements(t *testing.T) {
	const held = 20
	h := serve(t)
	h.enqueueMany(held + 1)
	w := h.work(h.ctx(), held+1, func(*queueboxv1.WorkStart) {})
	ms := w.Take(held + 1)
	gate := make(chan struct{})
	open := sync.OnceFunc(func() { close(gate) })
	t.Cleanup(open)
	h.faults.Inject(faults.Settle, faults.Fault{OnCall: func() { <-gate }})
	for i := range held {
		w.Write(worktest.Completions(int64(10+i), ms[i]))
	}
	w.Write(&queueboxv1.WorkRequest{Sequence: 100, Renewals: []*queueboxv1.RenewItem{{
		MessageId: ms[held].GetMessage().GetMessageId(), ClaimToken: ms[held].GetClaimToken(),
	}}})
	first := w.Next()
	open()
	require.EqualValues(t, 100, first.GetSequence(), "the renewal finishes first")
	require.Positive(t, first.GetRenewResults()[0].GetRenewed().GetLeaseRemainingMs())
	for range held {
		require.Nil(t, w.Next().GetSettleResults()[0].GetError())
	}
}

// A disconnect makes both the stream's Recv and a queued settlement fail. The leases must end
// regardless of which failure the session sees first. The test uses many streams to cover both
// orders.
func TestT3ReleaseOnCloseWithPendingRequest(t *testing.T) {
	const n = 20
	h := serve(t)
	ctx, cancel := context.WithCancel(h.ctx())
	defer cancel()
	gate := make(chan struct{})
	open := sync.OnceFunc(func() { close(gate) })
	t.Cleanup(open)
	waiting := func() int { return h.value(`queuebox_batch_waiting{lane="settle"}`) }
	h.faults.Inject(faults.Settle, faults.Fault{OnCall: func() { <-gate }})
	for i := range n {
		h.enqueueMany(2)
		w := h.work(ctx, 2, func(s *queueboxv1.WorkStart) { s.ReleaseOnClose = true })
		ms := w.Take(2)
		w.Write(worktest.Completions(1, ms[0]))
		if i == 0 {
			h.eventually("the first settlement is running", func() bool { return h.faults.Calls(faults.Settle) > 0 })
		}
	}
	h.eventually("the other settlements are queued", func() bool { return waiting() == n-1 })
	cancel()
	h.eventually("the queued settlements have been cancelled", func() bool { return waiting() == 0 })
	open()
	h.eventually("all streams have closed", func() bool { return h.metric("queuebox_work_streams 0") })
	// Only the first stream's settlement was applied.
	h.eventually("all leases were ended", func() bool { return h.metric(fmt.Sprintf("queuebox_work_leases_ended_total %d", 2*n-1)) })
}
