package broker_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/replica/replicatest"
	"github.com/queuebox/queuebox/server/options"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/faults"
)

func TestO10EnqueueFailsWhileEarlierRowsCannotBeIngested(t *testing.T) {
	replicatest.Simulate(t, func(*options.Options) {}, func(t *testing.T, h *replicatest.Replica) {
		h.Fill("q", 0)
		h.Store.Inject(faults.Ingest, faults.Fault{Err: storage.ErrLocked})
		h.Commit("q", 1)
		later := []storage.NewMessage{{Queue: "q", OrderingKey: "o", IdempotencyKey: "later"}}
		_, err := h.Enqueue(t.Context(), access.Caller{}, later)
		require.ErrorIs(t, err, storage.ErrLocked)
		require.Empty(t, h.Snapshot())

		h.Store.Clear()
		_, err = h.Enqueue(t.Context(), access.Caller{}, later)
		require.NoError(t, err)
		require.Equal(t, "k1", h.Take().Message.IdempotencyKey)
	})
}

func TestE15CreatingAQueueRetriesALimitedNumberOfRefusedMessages(t *testing.T) {
	replicatest.Simulate(t, func(*options.Options) {}, func(t *testing.T, h *replicatest.Replica) {
		h.Refuse("new", 10_001)
		h.Fill("new", 0)
		left, err := h.Store.ListIncoming(t.Context(), storage.IncomingFilter{Queue: "new", Refused: true, Limit: 2})
		require.NoError(t, err)
		require.Len(t, left, 1)
		require.Equal(t, "k10001", left[0].IdempotencyKey)
	})
}
