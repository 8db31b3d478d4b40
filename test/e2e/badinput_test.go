package e2e

import (
	"context"
	"fmt"
	"math"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/types/known/timestamppb"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// badInput is a call that the server must reject without changing the database.
type badInput struct {
	name string
	call func(ctx context.Context) error
	want Want
}

// invalid describes an expected INVALID_ARGUMENT error whose BadRequest detail names the given
// field.
func invalid(field string) Want {
	return Want{Code: codes.InvalidArgument, Reason: "INVALID_ARGUMENT", Field: field}
}

var leaseOutOfRange = Want{Code: codes.InvalidArgument, Reason: "LEASE_OUT_OF_RANGE", Field: "lease_ms"}

// badFollowUps returns completion requests that try to enqueue an invalid follow-up message. The
// server must reject the whole request, and the worker must keep its claim (S10).
func badFollowUps(c *Client, m *queueboxv1.ClaimedMessage, maxPayload int) []badInput {
	var all []badInput
	for name, tc := range map[string]struct {
		want Want
		bad  *queueboxv1.EnqueueRequest
	}{
		"without a queue":       {invalid("follow_ups[1].queue"), &queueboxv1.EnqueueRequest{}},
		"too large (E8)":        {Want{Code: codes.InvalidArgument, Reason: "PAYLOAD_TOO_LARGE", Field: "follow_ups[1].payload"}, &queueboxv1.EnqueueRequest{Queue: "q", Payload: make([]byte, maxPayload+1)}},
		"with a 256-byte key":   {invalid("follow_ups[1].ordering_key"), &queueboxv1.EnqueueRequest{Queue: "q", OrderingKey: strings.Repeat("k", 256)}},
		"with a negative delay": {invalid("follow_ups[1].delay_ms"), &queueboxv1.EnqueueRequest{Queue: "q", DelayMs: -1}},
		"that reuses a key (E3)": {
			Want{Code: codes.AlreadyExists, Reason: "IDEMPOTENCY_KEY_REUSED", Metadata: map[string]string{"field": "follow_ups[1].idempotency_key"}},
			&queueboxv1.EnqueueRequest{Queue: "q", IdempotencyKey: "taken", Payload: []byte("other content")},
		},
	} {
		req := completion("q", m)
		req.FollowUps = []*queueboxv1.EnqueueRequest{{Queue: "q", OrderingKey: "k", IdempotencyKey: "new"}, tc.bad}
		all = append(all, badInput{name: "Complete follow-up " + name, want: tc.want, call: func(ctx context.Context) error {
			_, err := c.Complete(ctx, req)
			return err
		}})
		item := tc.want
		if field := item.Field; field != "" {
			item.Metadata = map[string]string{"field": "items[0].complete." + field}
		} else {
			item.Metadata = map[string]string{"field": "items[0].complete." + item.Metadata["field"]}
		}
		all = append(all, badInput{name: "BatchSettle item follow-up " + name, call: func(ctx context.Context) error {
			out, err := c.BatchSettle(ctx, &queueboxv1.BatchSettleRequest{Items: []*queueboxv1.SettleItem{{Action: &queueboxv1.SettleItem_Complete{Complete: req}}}})
			if err != nil {
				return err
			}
			return CheckItem(out.GetResults()[0].GetError(), item)
		}})
	}
	return all
}

// A completion with an invalid follow-up must leave the database unchanged. The tests of package
// server check the validation of every RPC.
//
// Rules: S10
func TestBadInput_BadFollowUpsChangeNothing(t *testing.T) {
	EachParallel(t, func(t *testing.T, db *Database) {
		const maxPayload = 64 << 10
		c := db.Start(t, fmt.Sprintf("--max-payload-bytes=%d", maxPayload)).Client(t)
		stored := inspect(t, db)
		enqueue(t, c, "q", "x")
		m := claimOne(t, c, "q", time.Hour)
		_, err := c.Enqueue(callContext(t), &queueboxv1.EnqueueRequest{Queue: "q", IdempotencyKey: "taken", Payload: []byte("pending")})
		require.NoError(t, err)
		before := stored.dump()
		for _, tc := range badFollowUps(c, m, maxPayload) {
			t.Run(tc.name, func(t *testing.T) {
				if err := tc.call(callContext(t)); tc.want.Reason == "" {
					require.NoError(t, err)
				} else {
					RequireStatus(t, err, tc.want)
				}
			})
		}
		require.Equal(t, before, stored.dump(), "the database has changed")
		_, err = complete(t, c, "q", m)
		require.NoError(t, err, "the claim must still be held")
	})
}

// Values exactly at their limits must be accepted.
func TestBadInput_InputsAtTheLimitAreAccepted(t *testing.T) {
	SQLiteAndPostgresParallel(t, func(t *testing.T, db *Database) {
		const maxPayload = 64 << 10
		c := db.Start(t, fmt.Sprintf("--max-payload-bytes=%d", maxPayload)).Client(t)
		attributes := map[string]string{}
		for i := range 64 {
			attributes[fmt.Sprint(i)] = strings.Repeat("v", 900)
		}
		name := strings.Repeat("é", 127) + "n" // 255 bytes
		in := &queueboxv1.EnqueueRequest{
			Queue: name, Payload: make([]byte, maxPayload), ContentType: name, IdempotencyKey: name, Attributes: attributes,
			AvailableTime: timestamppb.New(time.Unix(0, 0)), MaxAttempts: math.MaxInt32,
		}
		_, err := c.Enqueue(callContext(t), in)
		require.NoError(t, err)
		got := claimWith(t, c, &queueboxv1.ClaimRequest{Queue: name, MaxMessages: 1000, LeaseMs: 12 * 3_600_000, WorkerId: name, ClaimId: newClaimID(), MaxBytes: 1})
		require.Len(t, got.GetMessages(), 1, "one message is always allowed")
		m := got.GetMessages()[0]
		require.Equal(t, attributes, m.GetMessage().GetAttributes())
		require.Len(t, m.GetMessage().GetPayload(), maxPayload)
		_, err = c.DeadLetter(callContext(t), &queueboxv1.DeadLetterRequest{
			Queue: name, MessageId: m.GetMessage().GetMessageId(), ClaimToken: m.GetClaimToken(), ReasonCode: name, Error: strings.Repeat("é", 5000),
		})
		require.NoError(t, err)
		require.Equal(t, strings.Repeat("é", 1000), message(t, c, name, m.GetMessage().GetMessageId()).GetLastError(), "S9: truncated to 2000 bytes")
		require.Len(t, enqueueMany(t, c, "a", 1000), 1000)
		require.Len(t, claim(t, c, "a", 1000, time.Minute), 1000)
	})
}
