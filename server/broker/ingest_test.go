package broker

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/faults"
)

func TestO10EnqueueFailsWhileEarlierRowsCannotBeIngested(t *testing.T) {
	gaugeTest(t, func(*Config) {}, func(t *testing.T, h *harness) {
		h.fill("q", 0)
		h.faults.Inject(faults.Ingest, faults.Fault{Err: storage.ErrLocked})
		h.commit("q", 1)
		later := []NewMessage{{Queue: "q", OrderingKey: "o", IdempotencyKey: "later"}}
		_, err := h.Enqueue(t.Context(), Caller{}, later)
		require.ErrorIs(t, err, storage.ErrLocked)
		require.Empty(t, h.snapshot())

		h.faults.Clear()
		_, err = h.Enqueue(t.Context(), Caller{}, later)
		require.NoError(t, err)
		require.Equal(t, "k1", h.take().Message.IdempotencyKey)
	})
}

func TestE15CreatingAQueueRetriesALimitedNumberOfRefusedMessages(t *testing.T) {
	gaugeTest(t, func(*Config) {}, func(t *testing.T, h *harness) {
		h.refuse("new", 10_001)
		h.fill("new", 0)
		left, err := h.faults.ListIncoming(t.Context(), storage.IncomingFilter{Queue: "new", Refused: true, Limit: 2})
		require.NoError(t, err)
		require.Len(t, left, 1)
		require.Equal(t, "k10001", left[0].IdempotencyKey)
	})
}
