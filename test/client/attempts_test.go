package client_test

import (
	"context"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	queuebox "github.com/queuebox/queuebox/client/go"
	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// A hung handler blocks an ordering key until an operator sets a maximum attempt duration.
//
// Rules: R8
func TestAttempts_NewLimitEndsHungHandler(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	c := w.dial(t, w.addr)
	sent, err := c.EnqueueBatch(t.Context(), "q", slices.Repeat([]queuebox.NewMessage{{OrderingKey: "key"}}, 6))
	require.NoError(t, err)
	hung := make(chan *queuebox.Handle, 1)
	var once sync.Once
	r := run(t, c, queuebox.WorkerConfig{Lease: 2 * time.Second}, func(ctx context.Context, h *queuebox.Handle) error {
		once.Do(func() {
			hung <- h
			<-ctx.Done()
		})
		return ctx.Err()
	})
	h := <-hung
	_, err = w.admin.UpdateQueue(t.Context(), &queueboxv1.UpdateQueueRequest{
		Queue: &queueboxv1.Queue{Queue: "q", MaxAttemptDurationMs: new(int64(1000))},
	})
	require.NoError(t, err)
	require.Eventually(t, func() bool { return !w.hasUnfinished(t) }, hangTimeout, 20*time.Millisecond)
	r.end(t)

	require.ErrorIs(t, context.Cause(h.Context()), queuebox.ErrClaimLost)
	for _, m := range sent {
		require.Equal(t, queueboxv1.MessageState_MESSAGE_STATE_COMPLETED, w.message(t, m.MessageID).GetState())
	}
	failed := w.message(t, h.Message().ID).GetFailedAttempts()[h.Message().Attempt-1]
	require.Equal(t, h.Message().ClaimTime, failed.GetClaimTime().AsTime())
}
