package e2e

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

func states(s ...queueboxv1.MessageState) *queueboxv1.MessageFilter {
	return &queueboxv1.MessageFilter{States: s}
}

var dead = queueboxv1.MessageState_MESSAGE_STATE_DEAD

// deadLetter claims and dead-letters n messages of queue "q", with a reason code.
func deadLetter(t *testing.T, c *Client, n int, code string) {
	t.Helper()
	const queue = "q"
	for n > 0 {
		got := claim(t, c, queue, int32(min(n, 1000)), time.Minute)
		require.NotEmpty(t, got)
		req := &queueboxv1.BatchSettleRequest{}
		for _, m := range got {
			req.Items = append(req.Items, &queueboxv1.SettleItem{Action: &queueboxv1.SettleItem_DeadLetter{
				DeadLetter: &queueboxv1.DeadLetterRequest{
					Queue: queue, MessageId: m.GetMessage().GetMessageId(), ClaimToken: m.GetClaimToken(), Error: "no: " + code, ReasonCode: code,
				},
			}})
		}
		out, err := c.BatchSettle(callContext(t), req)
		require.NoError(t, err)
		for _, r := range out.GetResults() {
			require.Nil(t, r.GetError())
		}
		n -= len(got)
	}
}

func redriveAll(t *testing.T, c *Client, req *queueboxv1.RedriveMessagesRequest) int64 {
	t.Helper()
	out, err := c.Admin.RedriveMessages(callContext(t), req)
	require.NoError(t, err)
	require.False(t, out.GetMore())
	return out.GetMessageCount()
}

func purgeAll(t *testing.T, c *Client, req *queueboxv1.PurgeMessagesRequest) int64 {
	t.Helper()
	out, err := c.Admin.PurgeMessages(callContext(t), req)
	require.NoError(t, err)
	require.False(t, out.GetMore())
	return out.GetMessageCount()
}

// Redrive must make a dead message pending again and preserve its attempt count. Repeating the
// original DeadLetter request must still report that the claim is already settled.
//
// Rules: O7
func TestRedrive_OverTheWire(t *testing.T) {
	EachParallel(t, func(t *testing.T, db *Database) {
		c := db.Start(t).Client(t)
		_, err := c.Enqueue(callContext(t), &queueboxv1.EnqueueRequest{Queue: "q", Payload: []byte("x"), MaxAttempts: 1, IdempotencyKey: "key"})
		require.NoError(t, err)
		m := claimOne(t, c, "q", time.Minute)
		id := m.GetMessage().GetMessageId()
		settle := &queueboxv1.DeadLetterRequest{Queue: "q", MessageId: id, ClaimToken: m.GetClaimToken(), Error: "broken", ReasonCode: "BROKEN"}
		_, err = c.DeadLetter(callContext(t), settle)
		require.NoError(t, err)

		filter := &queueboxv1.MessageFilter{ReasonCodes: []string{"BROKEN"}, ErrorContains: new("rok"), MessageIds: []string{id}}
		for range 2 {
			require.EqualValues(t, 1, redriveAll(t, c, &queueboxv1.RedriveMessagesRequest{Queue: "q", Filter: filter, DryRun: true}))
			require.Equal(t, dead, message(t, c, "q", id).GetState(), "a dry run changes nothing")
		}
		require.EqualValues(t, 1, redriveAll(t, c, &queueboxv1.RedriveMessagesRequest{Queue: "q", Filter: filter, MaxAttempts: 2}))
		got := message(t, c, "q", id)
		require.Equal(t, queueboxv1.MessageState_MESSAGE_STATE_PENDING, got.GetState())
		require.EqualValues(t, 1, got.GetAttempt())
		require.EqualValues(t, 3, got.GetMaxAttempts())
		require.Equal(t, "broken", got.GetLastError())
		require.EqualValues(t, 0, redriveAll(t, c, &queueboxv1.RedriveMessagesRequest{Queue: "q", Filter: filter}))

		again, err := c.DeadLetter(callContext(t), settle)
		require.NoError(t, err)
		require.True(t, again.GetAlreadySettled(), "S5")
		_, err = complete(t, c, "q", m)
		RequireStatus(t, err, settledAs("DEAD"))
		twice, err := c.Enqueue(callContext(t), &queueboxv1.EnqueueRequest{Queue: "q", Payload: []byte("x"), MaxAttempts: 1, IdempotencyKey: "key"})
		require.NoError(t, err)
		require.True(t, twice.GetDuplicate(), "E1")
		next := claimOne(t, c, "q", time.Minute)
		require.Equal(t, id, next.GetMessage().GetMessageId())
		require.EqualValues(t, 2, next.GetMessage().GetAttempt())
		_, err = complete(t, c, "q", next)
		require.NoError(t, err)
	})
}

// A redrive on one replica must wake a worker that is waiting on another replica.
//
// Rules: W1
func TestRedrive_OnAnotherServerWakesAWaiter(t *testing.T) {
	EachParallel(t, func(t *testing.T, db *Database) {
		operator, worker := db.Start(t).Client(t), db.Start(t).Client(t)
		enqueue(t, operator, "q", "x")
		deadLetter(t, operator, 1, "R")
		wait := startClaim(t, worker, &queueboxv1.ClaimRequest{Queue: "q", WaitMs: 15_000})
		eventually(t, "the worker waits", func() bool { return waiting(t, worker, "q") == 1 })
		require.EqualValues(t, 1, redriveAll(t, operator, &queueboxv1.RedriveMessagesRequest{Queue: "q", All: true}))
		got := <-wait
		require.Len(t, got.GetMessages(), 1)
	})
}

// Purge deletes messages together with their idempotency keys, but skips claimed messages.
//
// Rules: D6
func TestRedrivePurge_PurgeOverTheWire(t *testing.T) {
	EachParallel(t, func(t *testing.T, db *Database) {
		c := db.Start(t).Client(t)
		held := enqueue(t, c, "q", "held")
		m := claimOne(t, c, "q", time.Minute)
		out, err := c.Enqueue(callContext(t), &queueboxv1.EnqueueRequest{Queue: "q", Payload: []byte("x"), IdempotencyKey: "key"})
		require.NoError(t, err)
		all := states(
			queueboxv1.MessageState_MESSAGE_STATE_PENDING, queueboxv1.MessageState_MESSAGE_STATE_COMPLETED,
			dead, queueboxv1.MessageState_MESSAGE_STATE_CANCELLED,
		)
		require.EqualValues(t, 1, purgeAll(t, c, &queueboxv1.PurgeMessagesRequest{Queue: "q", Filter: all, All: true, DryRun: true}))
		require.EqualValues(t, 1, purgeAll(t, c, &queueboxv1.PurgeMessagesRequest{Queue: "q", Filter: all, All: true}))
		_, err = c.Admin.GetMessage(callContext(t), &queueboxv1.GetMessageRequest{Queue: "q", MessageId: out.GetMessageId()})
		RequireStatus(t, err, messageNotFound)
		fresh, err := c.Enqueue(callContext(t), &queueboxv1.EnqueueRequest{Queue: "q", Payload: []byte("other"), IdempotencyKey: "key"})
		require.NoError(t, err)
		require.False(t, fresh.GetDuplicate(), "E5: the idempotency key must be reusable")
		require.EqualValues(t, 0, purgeAll(t, c, &queueboxv1.PurgeMessagesRequest{
			Queue: "q", Filter: &queueboxv1.MessageFilter{MessageIds: []string{held}},
		}), "a claimed message must not be purged")
		_, err = complete(t, c, "q", m)
		require.NoError(t, err)
		require.EqualValues(t, 1, purgeAll(t, c, &queueboxv1.PurgeMessagesRequest{
			Queue: "q", Filter: &queueboxv1.MessageFilter{MessageIds: []string{held}},
		}))
		_, err = complete(t, c, "q", m)
		RequireStatus(t, err, messageNotFound)
	})
}
