package e2e

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

func renewals(ms ...*queueboxv1.ClaimedMessage) []*queueboxv1.RenewItem {
	items := make([]*queueboxv1.RenewItem, len(ms))
	for i, m := range ms {
		items[i] = &queueboxv1.RenewItem{MessageId: m.GetMessage().GetMessageId(), ClaimToken: m.GetClaimToken()}
	}
	return items
}

// renewOnStream renews claims on stream. The server then sends their revocation and cancellation
// signals to that stream.
func renewOnStream(t *testing.T, stream heartbeat, sequence int64, ms ...*queueboxv1.ClaimedMessage) {
	t.Helper()
	out := beat(t, stream, &queueboxv1.HeartbeatRequest{Sequence: sequence, Queue: "q", Renewals: renewals(ms...)})
	for _, r := range out.GetResults() {
		require.Nil(t, r.GetError())
	}
}

// nextSignal requires the next response on the stream to be a signal about m. It expects a
// revocation if lost is true, and otherwise a cancellation request.
func nextSignal(t *testing.T, stream heartbeat, m *queueboxv1.ClaimedMessage, lost bool) {
	t.Helper()
	out, err := stream.Recv()
	require.NoError(t, err)
	require.Zero(t, out.GetSequence())
	require.False(t, out.GetDraining())
	require.NotNil(t, out.GetServerTime())
	require.Len(t, out.GetRevocations(), 1)
	r := out.GetRevocations()[0]
	require.Equal(t, m.GetMessage().GetMessageId(), r.GetMessageId())
	require.Equal(t, m.GetClaimToken(), r.GetClaimToken())
	require.Equal(t, lost, r.GetClaimLost())
}

func revoke(t *testing.T, c *Client, m *queueboxv1.ClaimedMessage) {
	t.Helper()
	out, err := c.Admin.RevokeClaim(callContext(t), &queueboxv1.RevokeClaimRequest{
		Queue: "q", MessageId: m.GetMessage().GetMessageId(), ClaimTime: m.GetMessage().GetClaimTime(), RefundAttempt: true,
	})
	require.NoError(t, err)
	require.Equal(t, queueboxv1.MessageState_MESSAGE_STATE_PENDING, out.GetMessage().GetState())
	require.Zero(t, out.GetMessage().GetAttempt())
}

func cancelClaimed(t *testing.T, c *Client, m *queueboxv1.ClaimedMessage) {
	t.Helper()
	out, err := c.Cancel(callContext(t), &queueboxv1.CancelRequest{
		Queue: "q", Target: &queueboxv1.CancelRequest_MessageId{MessageId: m.GetMessage().GetMessageId()},
	})
	require.NoError(t, err)
	require.Equal(t, queueboxv1.MessageState_MESSAGE_STATE_PROCESSING, out.GetState())
}

// deliverSignals checks that a worker is notified when its claims are revoked or canceled. The
// holder client renews n claims on a Heartbeat stream, and the operator client revokes or cancels
// them. Each signal must arrive once, and only on that stream. TestDeadlines checks how
// soon signals arrive.
func deliverSignals(t *testing.T, holder, operator *Client, n int32) {
	t.Helper()
	enqueueMany(t, operator, "q", int(n)+1)
	held := claim(t, holder, "q", n+1, time.Hour)
	require.Len(t, held, int(n)+1)
	other, held := held[n], held[:n]
	stream, otherStream := openHeartbeat(callContext(t), t, holder), openHeartbeat(callContext(t), t, holder)
	renewOnStream(t, stream, 1, held...)
	renewOnStream(t, otherStream, 1, other)
	for i, m := range held {
		lost := i%2 == 0
		if lost {
			revoke(t, operator, m)
		} else {
			cancelClaimed(t, operator, m)
		}
		nextSignal(t, stream, m, lost)
	}
	renewOnStream(t, otherStream, 2, other)
	_, err := complete(t, holder, "q", held[0])
	RequireStatus(t, err, lost("REVOKED"))
	if n > 1 {
		_, err = complete(t, holder, "q", held[1])
		require.NoError(t, err, "S14: Complete must succeed after a cancel request")
	}
	// Wait for the server's next poll. Neither that poll nor the settlements above may cause a
	// duplicate signal.
	time.Sleep(1500 * time.Millisecond)
	out := beat(t, stream, &queueboxv1.HeartbeatRequest{Sequence: 2, Queue: "q", Renewals: renewals(held[0])})
	RequireItem(t, out.GetResults()[0].GetError(), lost("REVOKED"))
}

// RevokeClaim and Cancel must signal the worker's stream even if it is connected to another
// replica.
//
// Rules: T6
func TestSignals_ReachAnyServer(t *testing.T) {
	db := Postgres(t)
	a, b := db.Start(t), db.Start(t)
	eventually(t, "both replicas are listening", func() bool { return listenUp(t, a) == 1 && listenUp(t, b) == 1 })
	deliverSignals(t, b.Client(t), a.Client(t), 40)
	n, ok := b.Metric(t, `queuebox_signals_total{signal="lost"}`)
	require.True(t, ok)
	require.InDelta(t, 20, n, 0)
}

// After its claim is revoked, a message must be redelivered before the next message with the same
// ordering key, even to a worker on another replica.
func TestSignals_RevokeClaimOverTheWire(t *testing.T) {
	EachParallel(t, func(t *testing.T, db *Database) {
		a, b := db.Start(t).Client(t), db.Start(t).Client(t)
		var ids []string
		for i := range 2 {
			out, err := a.Enqueue(callContext(t), &queueboxv1.EnqueueRequest{Queue: "q", Payload: []byte(fmt.Sprint(i)), OrderingKey: "k"})
			require.NoError(t, err)
			ids = append(ids, out.GetMessageId())
		}
		m := claimOne(t, a, "q", time.Hour)
		require.Equal(t, ids[0], m.GetMessage().GetMessageId())
		explained, err := b.Admin.ExplainMessage(callContext(t), &queueboxv1.ExplainMessageRequest{Queue: "q", MessageId: ids[1]})
		require.NoError(t, err)
		require.Equal(t, []string{"behind message " + ids[0] + " of its key"}, explained.GetBlockers())
		require.Equal(t, ids[0], explained.GetBlockingMessageId())
		explained, err = b.Admin.ExplainMessage(callContext(t), &queueboxv1.ExplainMessageRequest{Queue: "q", MessageId: ids[0]})
		require.NoError(t, err)
		require.Len(t, explained.GetBlockers(), 1)
		require.Contains(t, explained.GetBlockers()[0], "leased by ")
		require.Equal(t, m.GetLeaseExpireTime().AsTime(), explained.GetEarliestClaimTime().AsTime())

		wait := startClaim(t, b, &queueboxv1.ClaimRequest{Queue: "q", WaitMs: 20_000, LeaseMs: 60_000})
		eventually(t, "the claim is waiting", func() bool { return waiting(t, b, "q") == 1 })
		revoke(t, a, m)
		got := <-wait
		require.Len(t, got.GetMessages(), 1)
		require.Equal(t, ids[0], got.GetMessages()[0].GetMessage().GetMessageId(), "O1: the revoked head must be delivered first")
		_, err = complete(t, b, "q", got.GetMessages()[0])
		require.NoError(t, err)
		_, err = complete(t, b, "q", m)
		RequireStatus(t, err, lost("REVOKED"))
		_, err = a.Admin.RevokeClaim(callContext(t), &queueboxv1.RevokeClaimRequest{Queue: "q", MessageId: ids[0], ClaimTime: m.GetMessage().GetClaimTime()})
		RequireStatus(t, err, Want{Code: codes.FailedPrecondition, Reason: "MESSAGE_STATE", Metadata: map[string]string{"state": "COMPLETED"}})
	})
}
