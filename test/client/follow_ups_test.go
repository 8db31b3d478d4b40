package client_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	queuebox "github.com/queuebox/queuebox/client/go"
)

// The connection drops after a completion commits but before its response arrives. The retried
// request must return the IDs of the original follow-up messages without enqueuing duplicates.
//
// Rules: S10
func TestFollowUps_RetryDoesNotDuplicateFollowUps(t *testing.T) {
	w := newFixture(t)
	c := w.dial(t, w.proxy.Addr())
	w.fill(t, c, 1)
	h := claimOne(t, c, 10*time.Second)
	w.store.onSettle(w.proxy.Cut)
	require.NoError(t, h.SetFollowUps(
		queuebox.FollowUp{NewMessage: queuebox.NewMessage{Payload: []byte("first"), OrderingKey: "customer 7"}},
		queuebox.FollowUp{NewMessage: queuebox.NewMessage{Payload: []byte("second"), OrderingKey: "customer 7"}},
	))
	settled, err := h.Complete(t.Context())
	require.NoError(t, err)
	require.True(t, settled.AlreadySettled, "the first attempt was committed")
	require.Len(t, settled.FollowUpIDs, 2)
	for i, want := range []string{"first", "second"} {
		next := claimOne(t, c, time.Minute)
		require.Equal(t, settled.FollowUpIDs[i], next.Message().ID)
		require.Equal(t, want, string(next.Message().Payload))
		require.Equal(t, "customer 7", next.Message().OrderingKey)
		none, err := c.Claim(t.Context(), queuebox.ClaimOptions{Queue: "q", Max: 10})
		require.NoError(t, err)
		require.Empty(t, none, "O1: one claim per ordering key")
		_, err = next.Complete(t.Context())
		require.NoError(t, err)
	}
}

// Rules: S10
func TestFollowUps_ReusedFollowUpKeyKeepsClaim(t *testing.T) {
	w := newFixture(t)
	c := w.dial(t, w.addr)
	w.fill(t, c, 1)
	h := claimOne(t, c, time.Minute)
	_, err := c.Enqueue(t.Context(), "other", queuebox.NewMessage{IdempotencyKey: "k", Payload: []byte("a")})
	require.NoError(t, err)
	follow := queuebox.FollowUp{Queue: "other", NewMessage: queuebox.NewMessage{IdempotencyKey: "k", Payload: []byte("b")}}
	require.NoError(t, h.SetFollowUps(follow))
	_, err = h.Complete(t.Context())
	require.ErrorIs(t, err, queuebox.ErrIdempotencyKeyReused)
	require.NoError(t, h.Context().Err(), "the claim must remain valid")
	follow.Payload = []byte("a")
	require.NoError(t, h.SetFollowUps(follow))
	settled, err := h.Complete(t.Context())
	require.NoError(t, err)
	require.Len(t, settled.FollowUpIDs, 1)
}
