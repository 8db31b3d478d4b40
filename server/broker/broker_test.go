package broker

import (
	"context"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/faults"
)

// These inputs can come only from in-process callers, because the gRPC codec rejects them before
// they reach the broker.
func TestInProcessInputIsValidated(t *testing.T) {
	h := newHarness(t)
	h.add(1)
	m, ctx := h.take(), t.Context()
	before := h.snapshot()
	enqueue := func(ms ...NewMessage) error {
		_, err := h.Enqueue(ctx, Caller{}, ms)
		return err
	}
	settle := func(s Settlement) error {
		s.Queue, s.Claim = "q", RefOf(m)
		return h.apply(s)
	}
	list := func(f Filter) error {
		_, _, err := h.ListMessages(ctx, Caller{}, ListRequest{Queue: "q", Filter: f})
		return err
	}
	attrs := map[string]string{}
	for i := range MaxAttributes + 1 {
		attrs[strconv.Itoa(i)] = ""
	}
	tooMany := slices.Repeat([]NewMessage{{Queue: "q"}}, MaxBatchItems+1)
	_, renewErr := h.Renew(ctx, Caller{}, "q", make([]Renewal, MaxBatchItems+1))
	_, settleErr := h.Settle(ctx, Caller{}, make([]Settlement, MaxBatchItems+1))
	_, cancelErr := h.Cancel(ctx, Caller{}, CancelRequest{Queue: "q", MessageID: RefOf(m).MessageID, IdempotencyKey: "k"})

	for _, tc := range []struct {
		field string
		err   error
	}{
		{"requests", enqueue(tooMany...)},
		{"requests[0].queue", enqueue(NewMessage{Queue: "\xff"})},
		{"requests[0].queue", enqueue(NewMessage{QueueID: m.Message.Ref.QueueID})},
		{"requests[0].attributes", enqueue(NewMessage{Queue: "q", Attributes: attrs})},
		{"requests[0].attributes", enqueue(NewMessage{Queue: "q", Attributes: map[string]string{"k": "\xff"}})},
		{"requests[0].metadata", enqueue(NewMessage{Queue: "q", Metadata: storage.Metadata{"tracestate": "\xff"}})},
		{"requests[0].metadata", enqueue(NewMessage{Queue: "q", Metadata: storage.Metadata{"tracestate": strings.Repeat("x", MaxMetadataBytes)}})},
		{"requests[0].metadata", enqueue(NewMessage{Queue: "q", Metadata: attrs})},
		{"action", settle(Settlement{Action: storage.ActionRevoke})},
		{"error", settle(Settlement{Action: storage.ActionRetry, Error: "\xff"})},
		{"follow_ups", settle(Settlement{Action: storage.ActionRetry, FollowUps: tooMany[:1]})},
		{"follow_ups", settle(Settlement{Action: storage.ActionComplete, FollowUps: tooMany})},
		{"delay_ms", settle(Settlement{Action: storage.ActionComplete, Delay: time.Second})},
		{"filter.states", list(Filter{States: make([]storage.State, MaxBatchItems+1)})},
		{"filter.states[0]", list(Filter{States: []storage.State{storage.StateSettling}})},
		{"items", renewErr},
		{"items", settleErr},
		{"target", cancelErr},
	} {
		require.Equal(t, tc.field, requireReason(t, tc.err, ReasonInvalidArgument).Field)
	}
	require.Equal(t, before, h.snapshot())
}

func TestDerivedFieldsCannotBeForged(t *testing.T) {
	h := newHarness(t)
	other, err := h.CreateQueue(t.Context(), Caller{}, QueueSpec{Name: "other"})
	require.NoError(t, err)
	ms := []NewMessage{{Queue: "q", IdempotencyKey: "k", QueueID: other.ID, WireBytes: -1}}
	_, err = h.Enqueue(t.Context(), Caller{}, ms)
	require.NoError(t, err)
	require.Positive(t, ms[0].WireBytes)

	ms[0].Payload = []byte("different content with the old hash")
	_, err = h.Enqueue(t.Context(), Caller{}, ms)
	_ = requireReason(t, err, ReasonIdempotencyKeyReused)
	require.NoError(t, h.apply(complete(h.take(), NewMessage{Queue: "q", QueueID: other.ID})))
	require.Len(t, h.snapshot(), 2)
}

func TestMetadataReachesTheWorker(t *testing.T) {
	h := newHarness(t)
	in := NewMessage{Queue: "q", Metadata: storage.Metadata{"traceparent": "00-abc"}}
	_, err := h.EnqueueOne(t.Context(), Caller{}, in)
	require.NoError(t, err)
	m := h.take()
	require.Equal(t, in.Metadata, m.Message.Metadata)
	require.NoError(t, h.apply(complete(m, in)))
	require.Equal(t, in.Metadata, h.take().Message.Metadata)
}

func TestErrorsAreClassified(t *testing.T) {
	h := newHarness(t)
	h.faults.Inject(faults.Enqueue, faults.Fault{Refuse: true})
	_, err := h.EnqueueOne(t.Context(), Caller{}, NewMessage{Queue: "q"})
	require.ErrorIs(t, requireReason(t, err, ReasonStorageUnavailable), storage.ErrUnavailable)

	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	_, err = h.Claim(ctx, Caller{}, ClaimRequest{Queue: "q", Wait: time.Minute})
	require.Equal(t, context.Canceled, err)
}

// If a completion is rejected because a follow-up reuses an idempotency key, the claim is still
// held. Its stream must therefore keep watching it for revocation.
func TestT6RejectedCompletionKeepsClaimWatched(t *testing.T) {
	h := newHarness(t)
	_, err := h.EnqueueOne(t.Context(), Caller{}, NewMessage{Queue: "q", IdempotencyKey: "k"})
	require.NoError(t, err)
	m := h.work().roundTrip(&WorkRequest{Credit: 1}).Deliveries.Messages[0]
	_ = requireReason(t, h.apply(complete(m, NewMessage{Queue: "q", IdempotencyKey: "k", Priority: 1})), ReasonIdempotencyKeyReused)
	require.Equal(t, 1, h.env.leases.Watched())
	require.NoError(t, h.apply(complete(m)))
}

// Checking MaxQueues lists all queues, which is too expensive to repeat for every item.
func TestS10QueueLimitIsCheckedOnceForRejectedItems(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHarness(t, func(c *Config) { c.MaxQueues = 2 })
		synctest.Wait() // maintenance also lists the queues, so let its first round finish
		h.add(1)
		m := h.take()
		tooMany := slices.Repeat([]Settlement{complete(m, NewMessage{Queue: "a"}, NewMessage{Queue: "b"})}, 10)
		res, err := h.Settle(t.Context(), Caller{}, append(tooMany, complete(m, NewMessage{Queue: "a"})))
		require.NoError(t, err)
		for i := range tooMany {
			_ = requireReason(t, res.Items[i].Err, ReasonQueueLimit)
		}
		require.NoError(t, res.Items[len(tooMany)].Err, "one more queue fits")
		require.Equal(t, 1, h.faults.Calls(faults.ListQueues))
	})
}
