package e2e

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// startReplicas starts two replicas and returns a client for each. On SQLite it starts one and
// returns its client twice.
func startReplicas(t *testing.T, db *Database, args ...string) (a, b *Client) {
	t.Helper()
	a = db.Start(t, args...).Client(t)
	if db.Servers == 1 {
		return a, a
	}
	return a, db.Start(t, args...).Client(t)
}

func enqueueOrdered(t *testing.T, c *Client, key, payload string) string {
	t.Helper()
	out, err := c.Enqueue(callContext(t), &queueboxv1.EnqueueRequest{Queue: "q", OrderingKey: key, Payload: []byte(payload)})
	require.NoError(t, err)
	return out.GetMessageId()
}

func requireEmpty(t *testing.T, c *Client) {
	t.Helper()
	out := claimWith(t, c, &queueboxv1.ClaimRequest{Queue: "q", MaxMessages: 100})
	require.Empty(t, out.GetMessages())
	require.Equal(t, queueboxv1.EmptyReason_EMPTY_REASON_NONE_READY, out.GetEmptyReason(), "C17")
}

// Rules: O1, O5, O6
func TestOrdering_OverTheWire(t *testing.T) {
	EachParallel(t, func(t *testing.T, db *Database) {
		a, b := startReplicas(t, db, shortLeases)
		var first []string
		for i := range 3 {
			first = append(first, enqueueOrdered(t, []*Client{a, b}[i%2], "first", fmt.Sprint(i)))
		}
		batch, err := b.BatchEnqueue(callContext(t), &queueboxv1.BatchEnqueueRequest{Requests: []*queueboxv1.EnqueueRequest{
			{Queue: "q", OrderingKey: "second"}, {Queue: "q", OrderingKey: "second"}, {Queue: "q"}, {Queue: "q"},
		}})
		require.NoError(t, err)
		got := claim(t, b, "q", 100, time.Minute)
		require.Len(t, got, 4, "O3 O4: one message per key, plus the unkeyed messages")
		require.Equal(t, first[0], got[0].GetMessage().GetMessageId())
		require.Equal(t, "first", got[0].GetMessage().GetOrderingKey())
		require.Equal(t, batch.GetResponses()[0].GetMessageId(), got[1].GetMessage().GetMessageId())
		requireEmpty(t, a)
		requireEmpty(t, b)

		// The first message of an ordering key must keep blocking the later ones, both during its
		// retry delay and after its lease expires (O6).
		head := got[0]
		_, err = a.Retry(callContext(t), &queueboxv1.RetryRequest{Queue: "q", MessageId: first[0], ClaimToken: head.GetClaimToken(), DelayMs: proto.Int64(3_600_000)})
		require.NoError(t, err)
		requireEmpty(t, b)
		_, err = a.Admin.RescheduleMessages(callContext(t), &queueboxv1.RescheduleMessagesRequest{Queue: "q", Filter: &queueboxv1.MessageFilter{MessageIds: first[:1]}})
		require.NoError(t, err)
		head = claimSoon(t, a, "q", 300*time.Millisecond)
		require.Equal(t, first[0], head.GetMessage().GetMessageId())
		require.EqualValues(t, 2, head.GetMessage().GetAttempt())
		head = claimSoon(t, b, "q", time.Minute)
		require.Equal(t, first[0], head.GetMessage().GetMessageId(), "the expired head must be redelivered")
		require.EqualValues(t, 3, head.GetMessage().GetAttempt())
		requireEmpty(t, a)

		// The remaining messages follow in order, whichever replica settles them (O5).
		for i, id := range first[1:] {
			_, err = complete(t, []*Client{a, b}[i%2], "q", head)
			require.NoError(t, err)
			head = claimSoon(t, []*Client{b, a}[i%2], "q", time.Minute)
			require.Equal(t, id, head.GetMessage().GetMessageId())
		}
		require.EqualValues(t, 1, freshStats(t, a).GetBlockedCount(), "the second key still has one blocked message")
	})
}

// When the first message of an ordering key finishes, a waiting Claim request must receive the next
// one without relying on periodic polling. This also holds across replicas if the engine has
// notifications.
//
// Rules: W1
func TestOrdering_PromotionWakesWaiter(t *testing.T) {
	Each(t, func(t *testing.T, db *Database) {
		var servers []*Server
		for range db.Servers {
			servers = append(servers, db.Start(t, shortLeases, "--poll-interval=1s"))
		}
		a, b := servers[0].Client(t), servers[db.Servers-1].Client(t)
		cancel := func(t *testing.T, c *Client, m *queueboxv1.ClaimedMessage) {
			t.Helper()
			// End the claim first, so that Cancel takes effect immediately.
			_, err := c.Retry(callContext(t), &queueboxv1.RetryRequest{Queue: "q", MessageId: m.GetMessage().GetMessageId(), ClaimToken: m.GetClaimToken(), DelayMs: proto.Int64(3_600_000)})
			require.NoError(t, err)
			cancelID(t, c, m.GetMessage().GetMessageId())
		}
		methods := map[string]func(t *testing.T, c *Client, m *queueboxv1.ClaimedMessage){
			"complete": func(t *testing.T, c *Client, m *queueboxv1.ClaimedMessage) {
				t.Helper()
				_, err := complete(t, c, "q", m)
				require.NoError(t, err)
			},
			"dead-letter": func(t *testing.T, c *Client, m *queueboxv1.ClaimedMessage) {
				t.Helper()
				_, err := c.DeadLetter(callContext(t), &queueboxv1.DeadLetterRequest{Queue: "q", MessageId: m.GetMessage().GetMessageId(), ClaimToken: m.GetClaimToken()})
				require.NoError(t, err)
			},
			"cancel": cancel,
			"follow-up of another queue": func(t *testing.T, c *Client, _ *queueboxv1.ClaimedMessage) {
				t.Helper()
				enqueue(t, c, "source", "x")
				source := claimOne(t, c, "source", time.Minute)
				req := completion("source", source)
				req.FollowUps = []*queueboxv1.EnqueueRequest{{Queue: "q", Priority: 5}}
				_, err := c.Complete(callContext(t), req)
				require.NoError(t, err)
			},
		}
		for name, method := range methods {
			for _, other := range []bool{false, true} {
				waiter, where := a, "the same server"
				if other {
					if db.Servers == 1 {
						continue
					}
					waiter, where = b, "the other server"
				}
				t.Run(name+" on "+where, func(t *testing.T) {
					rounds, missed := 8, 0
					wakes := !other || db.Notifies
					if !wakes {
						rounds = 3 // each round waits for a poll
					}
					for range rounds {
						for range 2 {
							enqueueOrdered(t, a, "key", "x")
						}
						head := claimSoon(t, a, "q", time.Hour)
						ch := startClaim(t, waiter, &queueboxv1.ClaimRequest{Queue: "q", WaitMs: 15_000, LeaseMs: 60_000})
						eventually(t, "the claim waits", func() bool { return waiting(t, waiter, "q") == 1 })
						method(t, a, head)
						// On a slow machine, the poll interval also elapses during the other steps.
						polls := fallbackPolls(t, servers...)
						got := <-ch
						missed += min(1, fallbackPolls(t, servers...)-polls)
						require.Len(t, got.GetMessages(), 1)
						// Drain the queue so that the next round starts empty.
						left := got.GetMessages()
						if name == "follow-up of another queue" {
							left = append(left, head)
						}
						for len(left) > 0 {
							for _, m := range left {
								_, err := complete(t, a, "q", m)
								require.NoError(t, err)
							}
							left = claim(t, a, "q", 10, time.Minute)
						}
					}
					if wakes {
						require.LessOrEqual(t, missed, rounds/2, "missed wake-ups")
					}
				})
			}
		}
	})
}

// With BLOCK_ON_DEAD, a dead letter blocks the later messages of its ordering key. Switching to
// SKIP_DEAD must deliver the next message to a Claim request that is already waiting.
//
// Rules: O7
func TestOrdering_BlockOnDead(t *testing.T) {
	EachParallel(t, func(t *testing.T, db *Database) {
		a, b := startReplicas(t, db)
		q := &queueboxv1.Queue{Queue: "q", OrderingMode: queueboxv1.OrderingMode_ORDERING_MODE_BLOCK_ON_DEAD}
		made, err := a.Admin.CreateQueue(callContext(t), &queueboxv1.CreateQueueRequest{Queue: q})
		require.NoError(t, err)
		require.Equal(t, q.GetOrderingMode(), made.GetQueue().GetOrderingMode())
		enqueueOrdered(t, a, "key", "head")
		next := enqueueOrdered(t, b, "key", "next")
		head := claimOne(t, b, "q", time.Minute)
		_, err = a.DeadLetter(callContext(t), &queueboxv1.DeadLetterRequest{Queue: "q", MessageId: head.GetMessage().GetMessageId(), ClaimToken: head.GetClaimToken()})
		require.NoError(t, err)
		requireEmpty(t, a)
		requireEmpty(t, b)
		enqueueOrdered(t, b, "key", "last")
		requireEmpty(t, b)

		ch := startClaim(t, b, &queueboxv1.ClaimRequest{Queue: "q", WaitMs: 15_000, LeaseMs: 60_000})
		_, err = a.Admin.UpdateQueue(callContext(t), &queueboxv1.UpdateQueueRequest{
			Queue: &queueboxv1.Queue{Queue: "q", OrderingMode: queueboxv1.OrderingMode_ORDERING_MODE_SKIP_DEAD},
		})
		require.NoError(t, err)
		start := time.Now()
		got := (<-ch).GetMessages()
		t.Logf("the key was unblocked after %v", time.Since(start))
		require.Len(t, got, 1)
		require.Equal(t, next, got[0].GetMessage().GetMessageId())
	})
}
