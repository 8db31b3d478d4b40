package e2e

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// sameClaims fails the test unless both responses contain the same messages, claim tokens and lease
// expiry times.
func sameClaims(t *testing.T, want, got *queueboxv1.ClaimResponse) {
	t.Helper()
	require.Len(t, got.GetMessages(), len(want.GetMessages()))
	for i, w := range want.GetMessages() {
		g := got.GetMessages()[i]
		require.Equal(t, w.GetMessage().GetMessageId(), g.GetMessage().GetMessageId())
		require.Equal(t, w.GetClaimToken(), g.GetClaimToken())
		require.Equal(t, w.GetMessage().GetAttempt(), g.GetMessage().GetAttempt())
		require.Equal(t, w.GetMessage().GetPayload(), g.GetMessage().GetPayload())
		require.True(t, proto.Equal(w.GetLeaseExpireTime(), g.GetLeaseExpireTime()), "the lease is not extended")
	}
}

// Rules: C14
func TestClaimID(t *testing.T) {
	EachParallel(t, func(t *testing.T, db *Database) {
		s := db.Start(t, shortLeases)
		c := s.Client(t)

		t.Run("a replay while the first call is waiting", func(t *testing.T) {
			for range 10 {
				req := &queueboxv1.ClaimRequest{Queue: "both wait", WorkerId: "w", ClaimId: newClaimID(), WaitMs: 15_000, LeaseMs: 60_000, MaxMessages: 2}
				responses := make(chan *queueboxv1.ClaimResponse, 2)
				for _, conn := range []*Client{c, s.Client(t)} {
					go func() {
						out, err := conn.Claim(t.Context(), req)
						if err != nil {
							t.Errorf("claim: %v", err)
						}
						responses <- out
					}()
				}
				time.Sleep(20 * time.Millisecond)
				enqueue(t, c, "both wait", "x")
				a, b := <-responses, <-responses
				require.Len(t, a.GetMessages(), 1)
				sameClaims(t, a, b)
				require.NotEqual(t, a.GetReplayed(), b.GetReplayed(), "exactly one response must be a replay")
				_, err := complete(t, c, "both wait", a.GetMessages()[0])
				require.NoError(t, err)
			}
		})
	})
}

// After a replica is killed, retrying a Claim request with the same claim id on another replica
// must return the original claims.
//
// Rules: C14
func TestClaimid_ReplayOnAnotherReplica(t *testing.T) {
	EachParallel(t, func(t *testing.T, db *Database) {
		s := db.Start(t)
		c := s.Client(t)
		enqueueMany(t, c, "q", 5)
		req := &queueboxv1.ClaimRequest{Queue: "q", MaxMessages: 3, LeaseMs: 60_000, WorkerId: "w", ClaimId: newClaimID()}
		first := claimWith(t, c, req)
		s.Kill()
		other := db.Start(t).Client(t)
		second := claimWith(t, other, req)
		require.True(t, second.GetReplayed())
		sameClaims(t, first, second)
		_, err := other.Claim(callContext(t), &queueboxv1.ClaimRequest{Queue: "q", WorkerId: "other", ClaimId: req.GetClaimId()})
		RequireStatus(t, err, Want{Code: codes.FailedPrecondition, Reason: "CLAIM_ID_REUSED"})
		for _, m := range second.GetMessages() {
			require.EqualValues(t, 1, m.GetMessage().GetAttempt())
			_, err := complete(t, other, "q", m)
			require.NoError(t, err)
		}
	})
}
