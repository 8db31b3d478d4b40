package e2e

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// Rules: S10, S5
func TestFollowUps_OverTheWire(t *testing.T) {
	EachParallel(t, func(t *testing.T, db *Database) {
		a, b := startReplicas(t, db, shortLeases)
		stored := inspect(t, db)
		enqueueOrdered(t, a, "key", "head")
		earlier := enqueueOrdered(t, a, "key", "earlier")
		m := claimOne(t, b, "q", time.Minute)
		req := completion("q", m)
		req.Result = []byte("the result")
		req.FollowUps = []*queueboxv1.EnqueueRequest{
			{Queue: "q", OrderingKey: "key", Payload: []byte("later")},
			{Queue: "mail", Payload: []byte("mail"), IdempotencyKey: "once", Attributes: map[string]string{"a": "b"}},
			{Queue: "mail", Payload: []byte("mail"), IdempotencyKey: "once", Attributes: map[string]string{"a": "b"}},
			{Queue: "mail", DelayMs: 3_600_000},
		}
		out, err := a.Complete(callContext(t), req)
		require.NoError(t, err)
		ids := out.GetFollowUpMessageIds()
		require.Len(t, ids, 4)
		require.Equal(t, ids[1], ids[2], "E1")
		before := stored.dump()
		for _, c := range []*Client{a, b} {
			again, err := c.Complete(callContext(t), req)
			require.NoError(t, err)
			require.True(t, again.GetAlreadySettled(), "S5")
			require.Equal(t, ids, again.GetFollowUpMessageIds())
		}
		require.Equal(t, before, stored.dump(), "S5: nothing is written twice")

		// The follow-up must be delivered after the existing message with the same ordering key.
		for _, id := range []string{earlier, ids[0]} {
			next := claimOne(t, b, "q", time.Minute)
			require.Equal(t, id, next.GetMessage().GetMessageId())
			_, err = complete(t, a, "q", next)
			require.NoError(t, err)
		}
		mail := claim(t, b, "mail", 10, time.Minute)
		require.Len(t, mail, 1)
		require.Equal(t, ids[1], mail[0].GetMessage().GetMessageId())
		require.Equal(t, map[string]string{"a": "b"}, mail[0].GetMessage().GetAttributes())
		require.Equal(t, queueboxv1.MessageState_MESSAGE_STATE_PENDING, message(t, a, "mail", ids[3]).GetState())

		// Completing a lost claim must not enqueue its follow-ups.
		enqueue(t, a, "q", "lost")
		m = claimOne(t, a, "q", 200*time.Millisecond)
		waitForExpiry(t, m)
		req = completion("q", m)
		req.FollowUps = []*queueboxv1.EnqueueRequest{{Queue: "mail", Payload: []byte("never")}}
		_, err = b.Complete(callContext(t), req)
		RequireStatus(t, err, lost("LEASE_EXPIRED"))
		require.Empty(t, claim(t, b, "mail", 10, time.Minute))
	})
}
