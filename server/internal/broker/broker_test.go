package broker_test

import (
	"context"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/admin"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker"
	"github.com/queuebox/queuebox/server/internal/replica/replicatest"
	"github.com/queuebox/queuebox/server/options"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/faults"
)

// These inputs can come only from in-process callers, because the gRPC codec rejects them before
// they reach the broker.
func TestBroker_InProcessInputIsValidated(t *testing.T) {
	h := replicatest.New(t)
	h.Add(1)
	m, ctx := h.Take(), t.Context()
	before := h.Snapshot()
	enqueue := func(ms ...storage.NewMessage) error {
		_, err := h.Enqueue(ctx, access.Caller{}, ms)
		return err
	}
	settle := func(s broker.Settlement) error {
		s.Queue, s.Claim = "q", api.RefOf(m)
		return h.Apply(s)
	}
	list := func(f api.Filter) error {
		_, _, err := h.ListMessages(ctx, access.Caller{}, admin.ListRequest{Queue: "q", Filter: f})
		return err
	}
	attrs := map[string]string{}
	for i := range api.MaxAttributes + 1 {
		attrs[strconv.Itoa(i)] = ""
	}
	tooMany := slices.Repeat([]storage.NewMessage{{Queue: "q"}}, api.MaxBatchItems+1)
	_, renewErr := h.Renew(ctx, access.Caller{}, "q", make([]broker.Renewal, api.MaxBatchItems+1))
	_, settleErr := h.Settle(ctx, access.Caller{}, make([]broker.Settlement, api.MaxBatchItems+1))
	_, cancelErr := h.Cancel(ctx, access.Caller{}, api.Target{Queue: "q", MessageID: api.RefOf(m).MessageID, IdempotencyKey: "k"})

	for _, tc := range []struct {
		field string
		err   error
	}{
		{"requests", enqueue(tooMany...)},
		{"requests[0].queue", enqueue(storage.NewMessage{Queue: "\xff"})},
		{"requests[0].queue", enqueue(storage.NewMessage{QueueID: m.Message.Ref.QueueID})},
		{"requests[0].attributes", enqueue(storage.NewMessage{Queue: "q", Attributes: attrs})},
		{"requests[0].attributes", enqueue(storage.NewMessage{Queue: "q", Attributes: map[string]string{"k": "\xff"}})},
		{"requests[0].metadata", enqueue(storage.NewMessage{Queue: "q", Metadata: storage.Metadata{"tracestate": "\xff"}})},
		{"requests[0].metadata", enqueue(storage.NewMessage{Queue: "q", Metadata: storage.Metadata{"tracestate": strings.Repeat("x", api.MaxMetadataBytes)}})},
		{"requests[0].metadata", enqueue(storage.NewMessage{Queue: "q", Metadata: attrs})},
		{"action", settle(broker.Settlement{Action: storage.ActionRevoke})},
		{"error", settle(broker.Settlement{Action: storage.ActionRetry, Error: "\xff"})},
		{"follow_ups", settle(broker.Settlement{Action: storage.ActionRetry, FollowUps: tooMany[:1]})},
		{"follow_ups", settle(broker.Settlement{Action: storage.ActionComplete, FollowUps: tooMany})},
		{"delay_ms", settle(broker.Settlement{Action: storage.ActionComplete, Delay: time.Second})},
		{"filter.states", list(api.Filter{States: make([]storage.State, api.MaxBatchItems+1)})},
		{"filter.states[0]", list(api.Filter{States: []storage.State{storage.StateSettling}})},
		{"items", renewErr},
		{"items", settleErr},
		{"target", cancelErr},
	} {
		require.Equal(t, tc.field, replicatest.RequireReason(t, tc.err, api.ReasonInvalidArgument).Field)
	}
	require.Equal(t, before, h.Snapshot())
}

func TestBroker_DerivedFieldsCannotBeForged(t *testing.T) {
	h := replicatest.New(t)
	other, err := h.CreateQueue(t.Context(), access.Caller{}, api.QueueSpec{Name: "other"})
	require.NoError(t, err)
	ms := []storage.NewMessage{{Queue: "q", IdempotencyKey: "k", QueueID: other.ID, WireBytes: -1}}
	_, err = h.Enqueue(t.Context(), access.Caller{}, ms)
	require.NoError(t, err)
	require.Positive(t, ms[0].WireBytes)

	ms[0].Payload = []byte("different content with the old hash")
	_, err = h.Enqueue(t.Context(), access.Caller{}, ms)
	_ = replicatest.RequireReason(t, err, api.ReasonIdempotencyKeyReused)
	require.NoError(t, h.Apply(replicatest.Complete(h.Take(), storage.NewMessage{Queue: "q", QueueID: other.ID})))
	require.Len(t, h.Snapshot(), 2)
}

func TestBroker_MetadataReachesTheWorker(t *testing.T) {
	h := replicatest.New(t)
	in := storage.NewMessage{Queue: "q", Metadata: storage.Metadata{"traceparent": "00-abc"}}
	_, err := h.EnqueueOne(t.Context(), access.Caller{}, in)
	require.NoError(t, err)
	m := h.Take()
	require.Equal(t, in.Metadata, m.Message.Metadata)
	require.NoError(t, h.Apply(replicatest.Complete(m, in)))
	require.Equal(t, in.Metadata, h.Take().Message.Metadata)
}

func TestBroker_ErrorsAreClassified(t *testing.T) {
	h := replicatest.New(t)
	h.Store.Inject(faults.Enqueue, faults.Fault{Refuse: true})
	_, err := h.EnqueueOne(t.Context(), access.Caller{}, storage.NewMessage{Queue: "q"})
	require.ErrorIs(t, replicatest.RequireReason(t, err, api.ReasonStorageUnavailable), storage.ErrUnavailable)

	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	_, err = h.Claim(ctx, access.Caller{}, broker.ClaimRequest{Queue: "q", Wait: time.Minute})
	require.Equal(t, context.Canceled, err)
}

// If a completion is rejected because a follow-up reuses an idempotency key, the claim is still
// held. Its stream must therefore keep watching it for revocation.
//
// Rules: T6
func TestBroker_RejectedCompletionKeepsClaimWatched(t *testing.T) {
	h := replicatest.New(t)
	_, err := h.EnqueueOne(t.Context(), access.Caller{}, storage.NewMessage{Queue: "q", IdempotencyKey: "k"})
	require.NoError(t, err)
	m := h.Take()
	h.OpenHeartbeat(access.Caller{}, m)
	_ = replicatest.RequireReason(t, h.Apply(replicatest.Complete(m, storage.NewMessage{Queue: "q", IdempotencyKey: "k", Priority: 1})), api.ReasonIdempotencyKeyReused)
	require.Equal(t, 1, h.WatchedClaims())
	require.NoError(t, h.Apply(replicatest.Complete(m)))
}

// Checking MaxQueues lists all queues, which is too expensive to repeat for every item.
//
// Rules: S10
func TestBroker_QueueLimitIsCheckedOnceForRejectedItems(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := replicatest.New(t, func(c *options.Options) { c.MaxQueues = 2 })
		synctest.Wait() // maintenance also lists the queues, so let its first round finish
		h.Add(1)
		m := h.Take()
		tooMany := slices.Repeat([]broker.Settlement{replicatest.Complete(m, storage.NewMessage{Queue: "a"}, storage.NewMessage{Queue: "b"})}, 10)
		res, err := h.Settle(t.Context(), access.Caller{}, append(tooMany, replicatest.Complete(m, storage.NewMessage{Queue: "a"})))
		require.NoError(t, err)
		for i := range tooMany {
			_ = replicatest.RequireReason(t, res.Items[i].Err, api.ReasonQueueLimit)
		}
		require.NoError(t, res.Items[len(tooMany)].Err, "one more queue fits")
		require.Equal(t, 1, h.Store.Calls(faults.ListQueues))
	})
}
