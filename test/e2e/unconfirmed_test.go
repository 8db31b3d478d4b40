package e2e

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/testutil/proxy"
)

// A replica loses the response to a claim and then its database. Meanwhile the leases expire, and
// another replica sweeps the messages or delivers them again.
//
// Rules: C20
func TestUnconfirmed_LostClaimIsRefundedAfterAPartition(t *testing.T) {
	t.Parallel()
	runOnEngines(t, enginesWhere(func(e *Engine) bool { return e.Proxied }), func(t *testing.T, db *Database) {
		p, through := proxied(t, db)
		cutOff, other := through.Start(t, "--max-conns=1").Client(t), db.Start(t).Client(t)
		// The limit selects other claim statements.
		for queue, limit := range map[string]int32{"plain": 0, "limited": 100} {
			_, err := other.Admin.CreateQueue(callContext(t), &queueboxv1.CreateQueueRequest{
				Queue: &queueboxv1.Queue{Queue: queue, MaxInFlight: new(limit)},
			})
			require.NoError(t, err)
			require.Empty(t, claim(t, cutOff, queue, 1, 0)) // the replica learns which statement to use
			var ids []string
			for attempts := range int32(3) {
				out, err := cutOff.Enqueue(callContext(t), &queueboxv1.EnqueueRequest{Queue: queue, MaxAttempts: attempts + 1})
				require.NoError(t, err)
				ids = append(ids, out.GetMessageId())
			}
			swept, exhausted, held := ids[0], ids[1], ids[2]

			p.Refuse(true)
			p.CutAt(proxy.BeforeResponse, func(s proxy.Statement) bool { return s.Commits() && s.Contains("attempt + 1") })
			_, err = cutOff.Claim(callContext(t), &queueboxv1.ClaimRequest{Queue: queue, MaxMessages: 3, LeaseMs: 1000})
			RequireStatus(t, err, outcomeUnknown)

			eventually(t, "the sweep", func() bool {
				return message(t, other, queue, swept).GetState() == queueboxv1.MessageState_MESSAGE_STATE_DEAD
			})
			second := map[string]*queueboxv1.ClaimedMessage{}
			for range 2 {
				m := claimSoon(t, other, queue, time.Hour)
				second[m.GetMessage().GetMessageId()] = m
			}
			_, err = other.Retry(callContext(t), &queueboxv1.RetryRequest{
				Queue: queue, MessageId: exhausted, ClaimToken: second[exhausted].GetClaimToken(), DelayMs: proto.Int64(0),
			})
			require.NoError(t, err)
			require.Equal(t, queueboxv1.MessageState_MESSAGE_STATE_DEAD, message(t, other, queue, exhausted).GetState())

			p.Refuse(false)
			got := map[string][2]int32{}
			for range 2 {
				m := claimSoon(t, other, queue, time.Hour).GetMessage()
				got[m.GetMessageId()] = [2]int32{m.GetAttempt(), m.GetMaxAttempts()}
			}
			require.Equal(t, map[string][2]int32{swept: {1, 1}, exhausted: {2, 2}}, got, "attempts and limits")
			require.EqualValues(t, 1, message(t, other, queue, held).GetAttempt())
			_, err = complete(t, other, queue, second[held])
			require.NoError(t, err, "the refund must not end a later claim")
		}
	})
}

var outcomeUnknown = Want{Code: storageUnavailable.Code, Reason: storageUnavailable.Reason, Metadata: map[string]string{"outcome": "unknown"}}
