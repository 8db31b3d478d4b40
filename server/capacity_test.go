package server

import (
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// createBounded creates a queue that holds at most n messages.
func (h *harness) createBounded(name string, n int64) {
	h.t.Helper()
	_, err := h.CreateQueue(h.ctx(), &queueboxv1.CreateQueueRequest{Queue: &queueboxv1.Queue{Queue: name, MaxMessages: new(n)}})
	require.NoError(h.t, err)
}

// Rules: L3
func TestCapacity_FullQueueRejectsEnqueue(t *testing.T) {
	h := serve(t)
	h.createBounded("q", 3)
	for range 3 {
		h.enqueue("q", "x")
	}
	_, err := h.Enqueue(h.ctx(), &queueboxv1.EnqueueRequest{Queue: "q"})
	got := requireReason(t, err, codes.ResourceExhausted, "QUEUE_FULL")
	require.Positive(t, got.retry, "RetryInfo")
	require.Equal(t, "q", got.metadata["queue"])
	require.Equal(t, "3", got.metadata["max_messages"])
	require.Equal(t, "3", got.metadata["messages"])
	// One full queue rejects the whole batch (E9).
	_, err = h.BatchEnqueue(h.ctx(), &queueboxv1.BatchEnqueueRequest{Requests: []*queueboxv1.EnqueueRequest{{Queue: "other"}, {Queue: "q"}}})
	requireReason(t, err, codes.ResourceExhausted, "QUEUE_FULL")
	out, err := h.Claim(h.ctx(), &queueboxv1.ClaimRequest{Queue: "other"})
	require.NoError(t, err)
	require.Empty(t, out.GetMessages())
	// A completion on this replica frees capacity immediately. A retry does not.
	m := h.claim()
	_, err = h.Retry(h.ctx(), &queueboxv1.RetryRequest{Queue: "q", MessageId: m.GetMessage().GetMessageId(), ClaimToken: m.GetClaimToken()})
	require.NoError(t, err)
	_, err = h.Enqueue(h.ctx(), &queueboxv1.EnqueueRequest{Queue: "q"})
	requireReason(t, err, codes.ResourceExhausted, "QUEUE_FULL")
	m = h.claim()
	_, err = h.Complete(h.ctx(), &queueboxv1.CompleteRequest{Queue: "q", MessageId: m.GetMessage().GetMessageId(), ClaimToken: m.GetClaimToken()})
	require.NoError(t, err)
	h.enqueue("q", "x")
	_, err = h.BatchEnqueue(h.ctx(), &queueboxv1.BatchEnqueueRequest{Requests: []*queueboxv1.EnqueueRequest{{Queue: "q"}}})
	requireReason(t, err, codes.ResourceExhausted, "QUEUE_FULL")
}

// Rules: L3
func TestCapacity_ConcurrentProducers(t *testing.T) {
	h := serve(t)
	h.createBounded("q", 20)
	var ok, full atomic.Int64
	var wg sync.WaitGroup
	for range 50 {
		wg.Go(func() {
			_, err := h.Enqueue(h.ctx(), &queueboxv1.EnqueueRequest{Queue: "q"})
			if err == nil {
				ok.Add(1)
			} else if reason := requireReason(t, err, codes.ResourceExhausted, "QUEUE_FULL"); reason.retry > 0 {
				full.Add(1)
			}
		})
	}
	wg.Wait()
	require.EqualValues(t, 20, ok.Load(), "concurrent requests to one replica must not exceed the limit")
	require.EqualValues(t, 30, full.Load())
}
