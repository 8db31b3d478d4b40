package server

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/storage"
)

// toNewQueues returns one message for each of n queues that do not exist.
func toNewQueues(prefix string, n int) (reqs []*queueboxv1.EnqueueRequest) {
	for i := range n {
		reqs = append(reqs, &queueboxv1.EnqueueRequest{Queue: fmt.Sprint(prefix, i)})
	}
	return reqs
}

func completeWithFollowUps(m *queueboxv1.ClaimedMessage, reqs []*queueboxv1.EnqueueRequest) *queueboxv1.SettleItem {
	item := completeItem(m)
	item.GetComplete().FollowUps = reqs
	return item
}

func (h *harness) settle(items ...*queueboxv1.SettleItem) []*queueboxv1.SettleResult {
	h.t.Helper()
	out, err := h.BatchSettle(h.ctx(), &queueboxv1.BatchSettleRequest{Items: items})
	require.NoError(h.t, err)
	return out.GetResults()
}

func (h *harness) requireQueues(n int) {
	h.t.Helper()
	qs, err := h.faults.ListQueues(h.ctx(), "", 1000)
	require.NoError(h.t, err)
	require.Len(h.t, qs, n)
}

// Rules: S10
func TestQueueCreation_CompletionWithoutClaimCreatesNoQueue(t *testing.T) {
	for name, tc := range map[string]struct {
		end    func(*harness, *queueboxv1.ClaimedMessage)
		reason string // empty for a successful replay
		cause  string
	}{
		"expired": {func(h *harness, m *queueboxv1.ClaimedMessage) {
			_, err := h.Renew(h.ctx(), &queueboxv1.RenewRequest{Queue: "q", MessageId: m.GetMessage().GetMessageId(), ClaimToken: m.GetClaimToken(), LeaseMs: 1})
			require.NoError(h.t, err)
			time.Sleep(5 * time.Millisecond)
		}, "CLAIM_LOST", "LEASE_EXPIRED"},
		"forged token": {func(_ *harness, m *queueboxv1.ClaimedMessage) {
			m.ClaimToken = wireid.Token(storage.Token{1})
		}, "CLAIM_LOST", "SUPERSEDED"},
		"revoked": {func(h *harness, m *queueboxv1.ClaimedMessage) {
			_, err := h.revoke(m, false)
			require.NoError(h.t, err)
		}, "CLAIM_LOST", "REVOKED"},
		"released": {func(h *harness, m *queueboxv1.ClaimedMessage) {
			_, err := h.Release(h.ctx(), &queueboxv1.ReleaseRequest{Queue: "q", MessageId: m.GetMessage().GetMessageId(), ClaimToken: m.GetClaimToken()})
			require.NoError(h.t, err)
		}, "CLAIM_SETTLED", ""},
		"replayed": {end: func(h *harness, m *queueboxv1.ClaimedMessage) { h.settle(completeItem(m)) }},
	} {
		t.Run(name, func(t *testing.T) {
			h := serve(t, func(c *Config) { c.QueueDefaults.MinLease = time.Millisecond })
			h.enqueue("q", "x")
			m := h.claim()
			tc.end(h, m)
			before, item := h.dump(), completeWithFollowUps(m, toNewQueues("new", 2))

			if _, err := h.Complete(h.ctx(), item.GetComplete()); tc.reason == "" {
				require.NoError(t, err)
			} else {
				requireReason(t, err, codes.FailedPrecondition, tc.reason)
			}
			r := h.settle(item)[0]
			require.Equal(t, tc.reason == "", r.GetAlreadySettled())
			require.Equal(t, tc.cause, r.GetError().GetMetadata()["cause"])
			require.Equal(t, before, h.dump())
		})
	}
}

// Rules: S10
func TestQueueCreation_SecondCompletionInBatchCreatesNoQueue(t *testing.T) {
	h := serve(t)
	h.enqueue("q", "x")
	m := h.claim()
	results := h.settle(completeItem(m), completeWithFollowUps(m, toNewQueues("new", 1)))
	require.True(t, results[1].GetAlreadySettled())
	h.requireQueues(1)
}

// Rules: S10
func TestQueueCreation_LimitCoversWholeBatch(t *testing.T) {
	h := serve(t)
	h.enqueueMany(2)
	first, second := h.claim(), h.claim()
	results := h.settle(completeWithFollowUps(first, toNewQueues("a", 2)), completeWithFollowUps(second, toNewQueues("b", 99)))
	require.Nil(t, results[0].GetError())
	require.Equal(t, "items[1].complete.follow_ups[98].queue", results[1].GetError().GetMetadata()["field"])
	h.requireQueues(3)
	require.Nil(t, h.settle(completeItem(second))[0].GetError(), "the claim is still held")
}

// Rules: E9
func TestQueueCreation_RejectedBatchCreatesNoQueue(t *testing.T) {
	for name, tc := range map[string]struct {
		reqs   []*queueboxv1.EnqueueRequest
		reason string
	}{
		"invalid item":        {[]*queueboxv1.EnqueueRequest{{Queue: "new"}, {Queue: "q", DelayMs: -1}}, "INVALID_ARGUMENT"},
		"existing queue full": {[]*queueboxv1.EnqueueRequest{{Queue: "new"}, {Queue: "q"}, {Queue: "q"}}, "QUEUE_FULL"},
		"new queue too small": {slices.Repeat(toNewQueues("new", 1), 3), "QUEUE_FULL"},
		"queue limit":         {toNewQueues("new", 3), "QUEUE_LIMIT"},
		"too many new queues": {toNewQueues("new", 101), "INVALID_ARGUMENT"},
		"conflicting keys": {
			[]*queueboxv1.EnqueueRequest{{Queue: "new", IdempotencyKey: "k"}, {Queue: "new", IdempotencyKey: "k", Priority: 1}}, "IDEMPOTENCY_KEY_REUSED",
		},
	} {
		t.Run(name, func(t *testing.T) {
			h := serve(t, func(c *Config) { c.MaxQueues, c.QueueDefaults.MaxMessages = 3, 2 })
			h.createBounded("q", 1)
			_, err := h.BatchEnqueue(h.ctx(), &queueboxv1.BatchEnqueueRequest{Requests: tc.reqs})
			require.Equal(t, tc.reason, detailsOf(t, err).reason)
			h.requireQueues(1)
			_, err = h.BatchEnqueue(h.ctx(), &queueboxv1.BatchEnqueueRequest{Requests: toNewQueues("new", 2)})
			require.NoError(t, err, "two more queues fit exactly")
		})
	}
}
