package e2e

import (
	"fmt"
	"math"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// TestStatements_PerCall checks an upper bound on the PostgreSQL statements per RPC, including BEGIN
// and COMMIT. An RPC that makes a message claimable may also send one notification.
func TestStatements_PerCall(t *testing.T) {
	db := Postgres(t)
	s := db.Start(t)
	c := s.Client(t)
	count := CountStatements(t, db)
	const n = 100
	var held []*queueboxv1.ClaimedMessage
	refill := func(queue string) {
		held = nil
		enqueueMany(t, c, queue, n)
		for len(held) < n {
			held = append(held, claim(t, c, queue, 1000, time.Hour)...)
		}
	}
	for _, tc := range []struct {
		name    string
		prepare func(queue string)
		call    func(queue string, i int) error
		limit   float64 // statements per call
	}{
		{"unkeyed Enqueue", nil, func(q string, _ int) error {
			_, err := c.Enqueue(t.Context(), &queueboxv1.EnqueueRequest{Queue: q, Payload: []byte("x")})
			return err
		}, 2}, // an advisory lock and the insert, in one round trip
		{"Claim", func(q string) { enqueueMany(t, c, q, n) }, func(q string, _ int) error {
			out, err := c.Claim(t.Context(), &queueboxv1.ClaimRequest{Queue: q, LeaseMs: 3_600_000})
			if err == nil && len(out.GetMessages()) != 1 {
				return fmt.Errorf("%d messages", len(out.GetMessages()))
			}
			return err
		}, 2},
		{"Renew", refill, func(q string, i int) error {
			_, err := c.Renew(t.Context(), &queueboxv1.RenewRequest{Queue: q, MessageId: held[i].GetMessage().GetMessageId(), ClaimToken: held[i].GetClaimToken()})
			return err
		}, 1},
		{"unkeyed Complete", refill, func(q string, i int) error {
			_, err := c.Complete(t.Context(), completion(q, held[i]))
			return err
		}, 1},
		{"Retry", refill, func(q string, i int) error {
			_, err := c.Retry(t.Context(), &queueboxv1.RetryRequest{Queue: q, MessageId: held[i].GetMessage().GetMessageId(), ClaimToken: held[i].GetClaimToken(), DelayMs: proto.Int64(3_600_000)})
			return err
		}, 2},
		{"Claim of a batch", func(q string) { enqueueMany(t, c, q, n*10) }, func(q string, _ int) error {
			out, err := c.Claim(t.Context(), &queueboxv1.ClaimRequest{Queue: q, LeaseMs: 3_600_000, MaxMessages: 10})
			if err == nil && len(out.GetMessages()) != 10 {
				return fmt.Errorf("%d messages", len(out.GetMessages()))
			}
			return err
		}, 2},
	} {
		t.Run(tc.name, func(t *testing.T) {
			enqueue(t, c, tc.name, "creates the queue")
			claimOne(t, c, tc.name, time.Hour)
			if tc.prepare != nil {
				tc.prepare(tc.name)
			}
			start := time.Now()
			total, each := count.During(t, func() {
				for i := range n {
					require.NoError(t, tc.call(tc.name, i))
				}
			})
			took := time.Since(start).Seconds()
			// Check notifications separately. The server coalesces them over a time interval, so
			// their number depends on the machine's speed.
			for query, calls := range each {
				if strings.Contains(query, "pg_notify") && strings.HasSuffix(tc.name, "Enqueue") {
					require.LessOrEqual(t, calls, int64(n+1))
					total -= calls
				}
			}
			t.Logf("%d statements in %.1f seconds: %v", total, took, each)
			// Readiness checks and maintenance run up to 11 statements per second, in bursts.
			// Every 15 seconds, the history runs 3 statements, and 3 more for each of the 6 queues.
			require.LessOrEqual(t, float64(total), n*tc.limit+11*(took+2)+21*math.Ceil(took/15))
		})
	}
}
