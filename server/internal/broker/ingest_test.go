package broker_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/internal/intercept"
	"github.com/queuebox/queuebox/internal/storeop"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/replica/replicatest"
	"github.com/queuebox/queuebox/server/options"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/faults"
)

// Rules: O10
func TestIngest_EnqueueFailsWhileEarlierRowsCannotBeIngested(t *testing.T) {
	replicatest.Simulate(t, func(*options.Options) {}, func(t *testing.T, h *replicatest.Replica) {
		h.Fill("q", 0)
		h.Store.Inject(faults.Ingest, faults.Fault{Err: storage.ErrLocked})
		h.Commit("q", 1)
		later := []storage.NewMessage{{Queue: "q", OrderingKey: "o", IdempotencyKey: "later"}}
		_, err := h.Enqueue(t.Context(), access.Caller{}, later)
		require.ErrorIs(t, err, storage.ErrLocked)
		require.Contains(t, api.AsError(err).Message, "await ingestion")
		require.Empty(t, h.Snapshot())

		h.Store.Clear()
		_, err = h.Enqueue(t.Context(), access.Caller{}, later)
		require.NoError(t, err)
		require.Equal(t, "k1", h.Take().Message.IdempotencyKey)
	})
}

// Rules: O10
func TestIngest_EnqueueBehindAFloodNamesTheBacklog(t *testing.T) {
	replicatest.Simulate(t, func(*options.Options) {}, func(t *testing.T, h *replicatest.Replica) {
		h.Fill("q", 0)
		h.Store.Inject(faults.Ingest, faults.Fault{Delay: 3 * time.Second})
		h.Commit("q", 2600)
		_, err := h.Enqueue(t.Context(), access.Caller{}, []storage.NewMessage{{Queue: "q", OrderingKey: "o"}})
		e := replicatest.RequireReason(t, err, api.ReasonStorageUnavailable)
		require.Contains(t, e.Message, "await ingestion")
	})
}

// Rules: E15
func TestIngest_CreatingAQueueRetriesALimitedNumberOfRefusedMessages(t *testing.T) {
	replicatest.Simulate(t, func(*options.Options) {}, func(t *testing.T, h *replicatest.Replica) {
		h.Refuse("new", 10_001)
		h.Fill("new", 0)
		left, err := h.Store.ListIncoming(t.Context(), storage.IncomingFilter{Queue: "new", Refused: true, Limit: 2})
		require.NoError(t, err)
		require.Len(t, left, 1)
		require.Equal(t, "k10001", left[0].IdempotencyKey)
	})
}

// On SQL Server, ListIncoming skips a row that another replica is moving. If that replica rolls
// back, the row is waiting again.
func TestIngest_KeyMatchesAfterAnotherReplicaFailsToIngestIt(t *testing.T) {
	replicatest.Simulate(t, func(*options.Options) {}, func(t *testing.T, h *replicatest.Replica) {
		h.Fill("q", 0)
		h.Commit("q", 1)
		var skipped atomic.Bool
		skipping := replicatest.Attach(t, intercept.Wrap(h.Store, func(_ context.Context, op storeop.Op, call func() error) error {
			if op == storeop.ListIncoming && !skipped.Swap(true) {
				return nil
			}
			return call()
		}))
		ref, err := skipping.Resolve(t.Context(), access.Caller{}, api.Target{Queue: "q", IdempotencyKey: "k1"})
		require.NoError(t, err)
		require.Equal(t, h.Take().Message.Ref, ref)
	})
}
