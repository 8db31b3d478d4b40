package e2e

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/testutil/need"
)

// setLimits updates the given fields of queue "q", creating the queue if necessary.
func setLimits(t *testing.T, c *Client, q *queueboxv1.Queue) {
	t.Helper()
	_, _ = c.Admin.CreateQueue(callContext(t), &queueboxv1.CreateQueueRequest{Queue: &queueboxv1.Queue{Queue: "q"}})
	q.Queue = "q"
	out, err := c.Admin.UpdateQueue(callContext(t), &queueboxv1.UpdateQueueRequest{Queue: q})
	require.NoError(t, err)
	require.NotEmpty(t, out.GetQueue().GetEtag())
}

// When a queue reaches max_in_flight, Claim must return no messages and report IN_FLIGHT_LIMIT.
// Settling a message must let a waiting Claim request proceed.
//
// Rules: L1
func TestInFlightLimit_EmptyReasonAndWaiters(t *testing.T) {
	EachParallel(t, func(t *testing.T, db *Database) {
		c := db.Start(t, shortLeases).Client(t)
		setLimits(t, c, &queueboxv1.Queue{MaxInFlight: new(int32(3))})
		ids := enqueueMany(t, c, "q", 20)
		held := claim(t, c, "q", 100, time.Minute)
		require.Len(t, held, 3)
		out := claimWith(t, c, &queueboxv1.ClaimRequest{Queue: "q", MaxMessages: 10})
		require.Empty(t, out.GetMessages())
		require.Equal(t, queueboxv1.EmptyReason_EMPTY_REASON_IN_FLIGHT_LIMIT, out.GetEmptyReason(), "C17")
		out = claimWith(t, c, &queueboxv1.ClaimRequest{Queue: "q", MaxMessages: 10, WaitMs: 300})
		require.Equal(t, queueboxv1.EmptyReason_EMPTY_REASON_IN_FLIGHT_LIMIT, out.GetEmptyReason(), "C17")

		ch := startClaim(t, c, &queueboxv1.ClaimRequest{Queue: "q", MaxMessages: 10, WaitMs: 20_000, LeaseMs: 500})
		time.Sleep(100 * time.Millisecond)
		_, err := complete(t, c, "q", held[0])
		require.NoError(t, err)
		got := <-ch
		require.Len(t, got.GetMessages(), 1)
		// An expired lease no longer counts toward max_in_flight, so the message is delivered again (C9).
		again := claimSoon(t, c, "q", time.Minute)
		require.Equal(t, ids[3], again.GetMessage().GetMessageId())
		setLimits(t, c, &queueboxv1.Queue{MaxInFlight: new(int32(0))})
		require.NotEmpty(t, claimSoon(t, c, "q", time.Minute))
	})
}

// Claims respect max_claims_per_second and report RATE_LIMIT.
//
// Rules: L2
func TestRateLimit_EmptyReasonAndWaiters(t *testing.T) {
	EachParallel(t, func(t *testing.T, db *Database) {
		c := db.Start(t).Client(t)
		setLimits(t, c, &queueboxv1.Queue{MaxClaimsPerSecond: new(0.5)})
		enqueueMany(t, c, "q", 5)
		began := time.Now()
		require.Len(t, claim(t, c, "q", 5, time.Minute), 1)
		out := claimWith(t, c, &queueboxv1.ClaimRequest{Queue: "q", MaxMessages: 10})
		if len(out.GetMessages()) > 0 && time.Since(began) >= 1900*time.Millisecond {
			// The machine stalled until the limit allowed another claim.
			out = claimWith(t, c, &queueboxv1.ClaimRequest{Queue: "q", MaxMessages: 10})
		}
		require.Equal(t, queueboxv1.EmptyReason_EMPTY_REASON_RATE_LIMIT, out.GetEmptyReason(), "C17")
		require.NotEmpty(t, claimSoon(t, c, "q", time.Minute))
		require.GreaterOrEqual(t, time.Since(began), 1900*time.Millisecond)
	})
}

// Every replica enforces max_messages once its statistics are current, and accepts messages again
// when the queue shrinks.
//
// Rules: L3
func TestLimits_QueueFull(t *testing.T) {
	need.Slow(t, "waits for statistics refreshes")
	EachParallel(t, func(t *testing.T, db *Database) {
		a, b := db.Start(t).Client(t), db.Start(t).Client(t)
		setLimits(t, a, &queueboxv1.Queue{MaxMessages: new(int64(10))})
		enqueueMany(t, a, "q", 10)
		full := Want{Code: codes.ResourceExhausted, Reason: "QUEUE_FULL", Metadata: map[string]string{"queue": "q", "max_messages": "10"}}
		_, err := a.Enqueue(callContext(t), &queueboxv1.EnqueueRequest{Queue: "q"})
		RequireStatus(t, err, full)
		_, err = a.BatchEnqueue(callContext(t), &queueboxv1.BatchEnqueueRequest{Requests: []*queueboxv1.EnqueueRequest{{Queue: "free"}, {Queue: "q"}}})
		RequireStatus(t, err, full)
		require.Empty(t, claim(t, a, "free", 1, 0), "E9: a rejected batch must insert nothing")
		freshStats(t, b)
		_, err = b.Enqueue(callContext(t), &queueboxv1.EnqueueRequest{Queue: "q"})
		RequireStatus(t, err, full)
		for _, m := range claim(t, b, "q", 4, time.Minute) {
			_, err := complete(t, b, "q", m)
			require.NoError(t, err)
		}
		eventually(t, "the other server recounts the queue and finds room", func() bool {
			_, err := a.Enqueue(callContext(t), &queueboxv1.EnqueueRequest{Queue: "q"})
			if err != nil {
				RequireStatus(t, err, full)
			}
			return err == nil
		})
		setLimits(t, a, &queueboxv1.Queue{MaxMessages: new(int64(0))})
		enqueueMany(t, a, "q", 20)
	})
}
