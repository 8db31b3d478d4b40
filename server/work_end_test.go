package server

import (
	"context"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/testutil/faults"
	"github.com/queuebox/queuebox/test/testutil/worktest"
)

// TestT3ReleaseOnCloseOfManyStreamsIsJoined: a connection breaks with many streams on it. The
// leases of all of them end in few statements.
func TestT3ReleaseOnCloseOfManyStreamsIsJoined(t *testing.T) {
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
	h.faults.Inject(faults.Renew, faults.Fault{Strike: func() {
		renewals++ // one statement at a time
		first.Do(func() { h.eventually("the others wait", func() bool { return waiting() == n-1 }) })
	}})
	cancel()
	h.eventually("all were ended", func() bool { return h.metric("queuebox_work_leases_ended_total 20") })
	h.faults.Clear()
	require.LessOrEqual(t, renewals, 3)
	out, err := h.Claim(h.ctx(), &queueboxv1.ClaimRequest{Queue: "q", MaxMessages: n, WaitMs: 5000})
	require.NoError(t, err)
	require.NotEmpty(t, out.GetMessages())
}

// TestD8AStreamThatIsGoneLogsNoError: nobody would read the answers of its frames, and that it went
// is no error of the server.
func TestD8AStreamThatIsGoneLogsNoError(t *testing.T) {
	h := serve(t)
	h.enqueueMany(2)
	ctx, cancel := context.WithCancel(h.ctx())
	defer cancel()
	w := h.work(ctx, 2, func(*queueboxv1.WorkStart) {})
	ms := w.Take(2)
	gate := make(chan struct{})
	h.faults.Inject(faults.Settle, faults.Fault{Strike: func() { <-gate }})
	w.Write(worktest.Completions(1, ms[0]))
	h.eventually("the first settlement is under way", func() bool { return h.faults.Calls(faults.Settle) > 0 })
	w.Write(worktest.Completions(2, ms[1]))
	waiting := func() int { return h.value(`queuebox_batch_waiting{lane="settle"}`) }
	h.eventually("the second one waits for it", func() bool { return waiting() == 1 })
	cancel()
	h.eventually("the second one has left", func() bool { return waiting() == 0 })
	close(gate)
	h.eventually("it is gone", func() bool { return h.metric("queuebox_work_streams 0") })
	require.NotContains(t, h.log.String(), "internal error")
}

// TestR5ARenewalWaitsForNoSettlementBeforeIt: frames whose messages somebody holds are under way for
// seconds, and a renewal of other messages is urgent.
func TestR5ARenewalWaitsForNoSettlementBeforeIt(t *testing.T) {
	const held = 20
	h := serve(t)
	h.enqueueMany(held + 1)
	w := h.work(h.ctx(), held+1, func(*queueboxv1.WorkStart) {})
	ms := w.Take(held + 1)
	gate := make(chan struct{})
	open := sync.OnceFunc(func() { close(gate) })
	t.Cleanup(open)
	h.faults.Inject(faults.Settle, faults.Fault{Strike: func() { <-gate }})
	for i := range held {
		w.Write(worktest.Completions(int64(10+i), ms[i]))
	}
	w.Write(&queueboxv1.WorkRequest{Sequence: 100, Renewals: []*queueboxv1.RenewItem{{
		MessageId: ms[held].GetMessage().GetMessageId(), ClaimToken: ms[held].GetClaimToken(),
	}}})
	first := w.Next()
	open()
	require.EqualValues(t, 100, first.GetSequence(), "before all settlements")
	require.Positive(t, first.GetRenewResults()[0].GetRenewed().GetLeaseRemainingMs())
	for range held {
		require.Nil(t, w.Next().GetSettleResults()[0].GetError())
	}
}
