package client_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	queuebox "github.com/queuebox/queuebox/client/go"
	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// Rules: S14
func TestCancel(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	c := w.dial(t, w.addr)
	sent, err := c.Enqueue(t.Context(), "q", queuebox.NewMessage{IdempotencyKey: "key"})
	require.NoError(t, err)
	held := w.fill(t, c, 1)[0]

	state, err := c.Cancel(t.Context(), "q", queuebox.Target{IdempotencyKey: "key"})
	require.NoError(t, err)
	require.Equal(t, queuebox.StateCancelled, state)
	require.Equal(t, queueboxv1.MessageState_MESSAGE_STATE_CANCELLED, w.message(t, sent.MessageID).GetState())

	h := claimOne(t, c, 9*time.Second)
	require.Equal(t, held, h.Message().ID)
	state, err = c.Cancel(t.Context(), "q", queuebox.Target{MessageID: held})
	require.NoError(t, err)
	require.Equal(t, queuebox.StateProcessing, state)
	select {
	case <-h.Context().Done():
	case <-time.After(hangTimeout):
		require.Fail(t, "the handle did not receive the cancellation request")
	}
	require.ErrorIs(t, context.Cause(h.Context()), queuebox.ErrCancelled)
	settled, err := h.Release(h.Context(), 0)
	require.NoError(t, err)
	require.Equal(t, queuebox.Outcome("CANCELLED"), settled.Outcome)
	require.Equal(t, queueboxv1.MessageState_MESSAGE_STATE_CANCELLED, w.message(t, held).GetState())

	_, err = c.Cancel(t.Context(), "q", queuebox.Target{IdempotencyKey: "unknown"})
	require.ErrorIs(t, err, queuebox.ErrMessageNotFound)
	for _, target := range []queuebox.Target{{}, {MessageID: held, IdempotencyKey: "key"}} {
		_, err = c.Cancel(t.Context(), "q", target)
		require.ErrorIs(t, err, queuebox.ErrInvalidArgument)
	}
}

// Rules: K4
func TestCancel_AJobThatTimedOutIsRetried(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	c := w.dial(t, w.addr)
	id := w.fill(t, c, 1)[0]
	h := claimOne(t, c, time.Minute)
	ctx, cancel := context.WithTimeout(h.Context(), time.Millisecond)
	defer cancel()
	<-ctx.Done()
	_, err := h.Retry(ctx, ctx.Err())
	require.NoError(t, err)
	require.Equal(t, queueboxv1.MessageState_MESSAGE_STATE_PENDING, w.message(t, id).GetState())
	require.Contains(t, w.message(t, id).GetLastError(), "deadline exceeded")
}

// Rules: E7
func TestCancel_AnExpiredMessageIsNeverDelivered(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	c := w.dial(t, w.addr)
	late, err := c.Enqueue(t.Context(), "q", queuebox.NewMessage{ExpireTime: time.Now().Add(-time.Hour)})
	require.NoError(t, err)
	at := time.Now().Add(time.Hour).Truncate(time.Millisecond)
	_, err = c.Enqueue(t.Context(), "q", queuebox.NewMessage{ExpireTime: at})
	require.NoError(t, err)
	h := claimOne(t, c, time.Minute)
	require.True(t, at.Equal(h.Message().ExpireTime))
	require.Eventually(t, func() bool {
		return w.message(t, late.MessageID).GetDeadReason() == queueboxv1.DeadReason_DEAD_REASON_EXPIRED
	}, hangTimeout, 20*time.Millisecond)
	_, err = h.Complete(t.Context())
	require.NoError(t, err)
}
