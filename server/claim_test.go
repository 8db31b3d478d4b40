package server

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/testutil/faults"
)

type claimed struct {
	out *queueboxv1.ClaimResponse
	err error
}

// startClaim starts a claim in the background and returns once the server has registered it.
func (h *harness) startClaim(ctx context.Context, r *queueboxv1.ClaimRequest) <-chan claimed {
	h.t.Helper()
	before := h.server.replica.Broker.WaitingClaims()
	ch := make(chan claimed, 1)
	go func() {
		out, err := h.Claim(ctx, r)
		ch <- claimed{out, err}
	}()
	require.Eventually(h.t, func() bool { return h.server.replica.Broker.WaitingClaims() == before+1 }, 10*time.Second, time.Millisecond)
	return ch
}

// Rules: C17
func TestClaim_EmptyReasons(t *testing.T) {
	withFakeClock(t, func(t *testing.T, h *harness) {
		reason := func(r *queueboxv1.ClaimRequest) queueboxv1.EmptyReason {
			out, err := h.Claim(h.ctx(), r)
			require.NoError(t, err)
			require.Empty(t, out.GetMessages())
			require.NotNil(t, out.GetServerTime())
			return out.GetEmptyReason()
		}
		require.Equal(t, queueboxv1.EmptyReason_EMPTY_REASON_QUEUE_UNKNOWN, reason(&queueboxv1.ClaimRequest{Queue: "q"}))
		require.Equal(t, queueboxv1.EmptyReason_EMPTY_REASON_QUEUE_UNKNOWN, reason(&queueboxv1.ClaimRequest{Queue: "q", WaitMs: 50}))
		h.enqueue("q", "x")
		h.claim()
		require.Equal(t, queueboxv1.EmptyReason_EMPTY_REASON_NONE_READY, reason(&queueboxv1.ClaimRequest{Queue: "q"}))
		h.enqueue("q", "x")
		_, err := h.PauseQueue(h.ctx(), &queueboxv1.PauseQueueRequest{Queue: "q"})
		require.NoError(t, err)
		require.Equal(t, queueboxv1.EmptyReason_EMPTY_REASON_PAUSED, reason(&queueboxv1.ClaimRequest{Queue: "q"}))

		// The only pending message is blocked by its ordering key.
		for range 2 {
			_, err := h.Enqueue(h.ctx(), &queueboxv1.EnqueueRequest{Queue: "ordered", OrderingKey: "a"})
			require.NoError(t, err)
		}
		got, err := h.Claim(h.ctx(), &queueboxv1.ClaimRequest{Queue: "ordered", MaxMessages: 10})
		require.NoError(t, err)
		require.Len(t, got.GetMessages(), 1)
		require.Equal(t, "a", got.GetMessages()[0].GetMessage().GetOrderingKey())
		require.Equal(t, queueboxv1.EmptyReason_EMPTY_REASON_NONE_READY, reason(&queueboxv1.ClaimRequest{Queue: "ordered"}))
		require.Equal(t, queueboxv1.EmptyReason_EMPTY_REASON_NONE_READY, reason(&queueboxv1.ClaimRequest{Queue: "ordered", WaitMs: 50}))

		ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
		defer cancel()
		out, err := h.Claim(ctx, &queueboxv1.ClaimRequest{Queue: "q"})
		require.NoError(t, err)
		require.Equal(t, queueboxv1.EmptyReason_EMPTY_REASON_DEADLINE_TOO_SHORT, out.GetEmptyReason())
	})
}

func TestClaim_ResumeWakesWaitingClaims(t *testing.T) {
	h := serve(t)
	h.enqueue("q", "x")
	_, err := h.PauseQueue(h.ctx(), &queueboxv1.PauseQueueRequest{Queue: "q"})
	require.NoError(t, err)
	ch := h.startClaim(h.ctx(), &queueboxv1.ClaimRequest{Queue: "q", WaitMs: 20_000})
	_, err = h.ResumeQueue(h.ctx(), &queueboxv1.ResumeQueueRequest{Queue: "q"})
	require.NoError(t, err)
	c := <-ch
	require.NoError(t, c.err)
	require.Len(t, c.out.GetMessages(), 1)
}

// Rules: W1
func TestClaim_OnAnUnknownQueueIsServedByItsFirstEnqueue(t *testing.T) {
	h := serve(t)
	ch := h.startClaim(h.ctx(), &queueboxv1.ClaimRequest{Queue: "q", WaitMs: 20_000, LeaseMs: 600_000})
	id := h.enqueue("q", "x")
	c := <-ch
	require.NoError(t, c.err)
	require.Equal(t, id, c.out.GetMessages()[0].GetMessage().GetMessageId())
	require.InDelta(t, 600_000, c.out.GetMessages()[0].GetLeaseRemainingMs(), 30_000)
}

// Rules: C8
func TestClaim_LeaseIsCheckedWhenQueueIsCreated(t *testing.T) {
	h := serve(t)
	ch := h.startClaim(h.ctx(), &queueboxv1.ClaimRequest{Queue: "q", WaitMs: 20_000, LeaseMs: 5})
	h.enqueue("q", "x")
	c := <-ch
	requireReason(t, c.err, codes.InvalidArgument, "LEASE_OUT_OF_RANGE")
}

// The client cancels during the claim statement. The message must become ready again, and the claim
// must not count as a delivery attempt.
//
// Rules: C15
func TestClaim_CancelledClaimIsUnclaimed(t *testing.T) {
	h := serve(t)
	h.enqueue("q", "x")
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	abandoned := make(chan struct{})
	h.faults.Inject(faults.Claim, faults.Fault{Times: 1, OnCall: func() {
		cancel()
		select {
		case <-abandoned:
		case <-t.Context().Done():
		}
	}})
	_, err := h.Claim(ctx, &queueboxv1.ClaimRequest{Queue: "q", WaitMs: 20_000})
	require.Equal(t, codes.Canceled, detailsOf(t, err).code)
	h.eventually("the server has seen the cancellation", func() bool { return h.server.replica.Broker.WaitingClaims() == 0 })
	close(abandoned)
	out, err := h.Claim(h.ctx(), &queueboxv1.ClaimRequest{Queue: "q", WaitMs: 20_000})
	require.NoError(t, err)
	require.EqualValues(t, 1, out.GetMessages()[0].GetMessage().GetAttempt())
	h.eventually("the unclaim is counted", func() bool { return h.metric(`queuebox_unclaims_total{result="unclaimed"} 1`) })
}

func TestClaim_WaitersOverTheLimitAreRefused(t *testing.T) {
	h := serve(t, func(c *Config) { c.MaxWaiters = 1 })
	h.startClaim(h.ctx(), &queueboxv1.ClaimRequest{Queue: "q", WaitMs: 20_000})
	_, err := h.Claim(h.ctx(), &queueboxv1.ClaimRequest{Queue: "q"})
	require.Positive(t, requireReason(t, err, codes.ResourceExhausted, "OVERLOADED").retry)
}

// Rules: C13
func TestClaim_MaxBytes(t *testing.T) {
	h := serve(t)
	for range 5 {
		h.enqueue("q", "0123456789")
	}
	out, err := h.Claim(h.ctx(), &queueboxv1.ClaimRequest{Queue: "q", MaxMessages: 5, MaxBytes: 25})
	require.NoError(t, err)
	require.Len(t, out.GetMessages(), 2)
	out, err = h.Claim(h.ctx(), &queueboxv1.ClaimRequest{Queue: "q", MaxMessages: 5, MaxBytes: 1})
	require.NoError(t, err)
	require.Len(t, out.GetMessages(), 1, "one message is always allowed")
}

func TestClaim_ResponsesIncludeServerTime(t *testing.T) {
	h := serve(t)
	enq, err := h.Enqueue(h.ctx(), &queueboxv1.EnqueueRequest{Queue: "q"})
	require.NoError(t, err)
	require.NotNil(t, enq.GetServerTime())
	batch, err := h.BatchEnqueue(h.ctx(), &queueboxv1.BatchEnqueueRequest{Requests: []*queueboxv1.EnqueueRequest{{Queue: "q"}, {Queue: "q"}, {Queue: "q"}}})
	require.NoError(t, err)
	require.NotNil(t, batch.GetServerTime())
	none, err := h.BatchEnqueue(h.ctx(), &queueboxv1.BatchEnqueueRequest{})
	require.NoError(t, err)
	require.NotNil(t, none.GetServerTime())

	m := h.claim()
	id, token := m.GetMessage().GetMessageId(), m.GetClaimToken()
	renew, err := h.Renew(h.ctx(), &queueboxv1.RenewRequest{Queue: "q", MessageId: id, ClaimToken: token, LeaseMs: 3_600_000})
	require.NoError(t, err)
	require.NotNil(t, renew.GetServerTime())
	require.InDelta(t, 3_600_000, renew.GetLeaseRemainingMs(), 30_000)
	require.WithinDuration(t, renew.GetServerTime().AsTime().Add(time.Hour), renew.GetLeaseExpireTime().AsTime(), 30*time.Second)
	many, err := h.BatchRenew(h.ctx(), &queueboxv1.BatchRenewRequest{Queue: "q"})
	require.NoError(t, err)
	require.NotNil(t, many.GetServerTime())
	release, err := h.Release(h.ctx(), &queueboxv1.ReleaseRequest{Queue: "q", MessageId: id, ClaimToken: token})
	require.NoError(t, err)
	require.NotNil(t, release.GetServerTime())
	require.Equal(t, queueboxv1.SettleOutcome_SETTLE_OUTCOME_RELEASED, release.GetOutcome())
	require.NotNil(t, release.GetAvailableTime())

	m = h.claim()
	delay := int64(0)
	retry, err := h.Retry(h.ctx(), &queueboxv1.RetryRequest{Queue: "q", MessageId: m.GetMessage().GetMessageId(), ClaimToken: m.GetClaimToken(), DelayMs: &delay, Error: "e"})
	require.NoError(t, err)
	require.NotNil(t, retry.GetServerTime())
	require.Equal(t, queueboxv1.SettleOutcome_SETTLE_OUTCOME_RETRIED, retry.GetOutcome())
	m = h.claim()
	dead, err := h.DeadLetter(h.ctx(), &queueboxv1.DeadLetterRequest{Queue: "q", MessageId: m.GetMessage().GetMessageId(), ClaimToken: m.GetClaimToken(), ReasonCode: "c", Error: "e"})
	require.NoError(t, err)
	require.NotNil(t, dead.GetServerTime())
	m = h.claim()
	done, err := h.Complete(h.ctx(), completeItem(m).GetComplete())
	require.NoError(t, err)
	require.NotNil(t, done.GetServerTime())
	require.NotNil(t, done.GetCompleteTime())
	require.False(t, done.GetAlreadySettled())
	done, err = h.Complete(h.ctx(), completeItem(m).GetComplete())
	require.NoError(t, err)
	require.True(t, done.GetAlreadySettled(), "S5")
}

func TestClaim_DeliveryNamesItsTask(t *testing.T) {
	h := serve(t)
	_, err := h.Enqueue(h.ctx(), &queueboxv1.EnqueueRequest{Queue: "q", Attributes: map[string]string{"queuebox-task": "resize"}})
	require.NoError(t, err)
	require.Equal(t, "resize", h.claim().GetMessage().GetTask())
}
