package queuebox

import (
	"context"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// batchEnqueues returns the messages of each BatchEnqueue call.
func batchEnqueues(f *fake) (calls [][]*queueboxv1.EnqueueRequest) {
	for _, c := range f.seen("batch enqueue") {
		calls = append(calls, c.req.(*queueboxv1.BatchEnqueueRequest).GetRequests())
	}
	return calls
}

func TestStartBatch_SendsTheCallbackLastAndRetriesWithTheSameKeys(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.onEnqueue = func(_ context.Context, n int, _ *queueboxv1.EnqueueRequest) (*queueboxv1.EnqueueResponse, error) {
			if n == 0 {
				return nil, errDown
			}
			return nil, nil
		}
		members := slices.Repeat([]Member{NewQueue[int](c, "rows").Member(1)}, 1001)
		started, err := NewQueue[int](c, "reports").StartBatch(t.Context(), members, 2)
		require.NoError(t, err)
		calls := batchEnqueues(f)
		require.Len(t, calls, 3)
		require.Len(t, calls[1], 1000)
		require.Len(t, calls[2], 2)
		require.Equal(t, calls[0][999].GetIdempotencyKey(), calls[1][999].GetIdempotencyKey())
		keys := map[string]bool{}
		for i, m := range slices.Concat(calls[1], calls[2][:1]) {
			require.Equal(t, []string{"rows", "reports", started.Key}, []string{m.GetQueue(), m.GetBatchQueue(), m.GetBatchKey()})
			require.Equal(t, m.GetIdempotencyKey(), started.Members[i].MessageID)
			keys[m.GetIdempotencyKey()] = true
		}
		require.Len(t, keys, 1001)
		require.Equal(t, started.Key, calls[2][1].GetAfterBatch())
	}, WithoutGeneratedKeys())
}

func TestStartBatch_ReportsThatAnEarlierRequestWasApplied(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.onEnqueue = func(_ context.Context, n int, _ *queueboxv1.EnqueueRequest) (*queueboxv1.EnqueueResponse, error) {
			if n == 1 {
				return nil, failure(t, codes.FailedPrecondition, ReasonBatchClosed, nil)
			}
			return nil, nil
		}
		started, err := c.StartBatch(t.Context(), "q", make([]Member, 1000), NewMessage{})
		e := requireError(t, err, ErrBatchClosed)
		require.True(t, e.MaybeApplied)
		key := batchEnqueues(f)[0][0].GetBatchKey()
		require.Equal(t, []string{key, key}, []string{started.Key, e.Metadata["batch_key"]})
	})
}

func TestStartBatch_SendsNothingIfAMessageIsInvalid(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		q := NewQueue[any](c, "q")
		start := func(last Member, opts ...EnqueueOption) error {
			return errorOf(q.StartBatch(t.Context(), append(make([]Member, 1000), last), nil, opts...))
		}
		for field, err := range map[string]error{
			"members[1000].payload":   start(q.Member(make(chan int))),
			"members[1000].batch_key": start(q.Member(1, WithBatchKey("other"))),
			"after_batch":             start(q.Member(1), WithOrderingKey("k")),
		} {
			require.Equal(t, field, requireError(t, err, ErrInvalidArgument).Field())
		}
		require.Empty(t, batchEnqueues(f))
	})
}

func TestStartBatch_SplitsLargeMessagesBySize(t *testing.T) {
	half := &queueboxv1.EnqueueRequest{Payload: make([]byte, maxRequestBytes/2)}
	whole := &queueboxv1.EnqueueRequest{Payload: make([]byte, maxRequestBytes)}
	require.Equal(t, 2, fitting([]*queueboxv1.EnqueueRequest{half, {}, half}))
	require.Equal(t, 1, fitting([]*queueboxv1.EnqueueRequest{whole, {}}))
}

func TestCancelBatch_ContinuesUntilDone(t *testing.T) {
	withFake(t, func(t *testing.T, _ *fake, c *Client) {
		cancelled, err := c.CancelBatch(t.Context(), "q", "k")
		require.NoError(t, err)
		require.EqualValues(t, 3, cancelled.Cancelled)
		require.Equal(t, []string{"a", "b"}, cancelled.SkippedQueues)
	})
}

func TestFollowUp_InheritsInATransactionAsOnTheServer(t *testing.T) {
	parent := &Message{GroupKey: "acme", BatchKey: "b", BatchQueue: "home"}
	for _, tc := range []struct {
		queue string
		given NewMessage
		want  []string
	}{
		{"q", NewMessage{}, []string{"acme", "b", "home"}},
		{"q", NewMessage{GroupKey: "other", BatchKey: "c"}, []string{"other", "c", ""}},
		{"q", NewMessage{LeaveGroup: true}, []string{"", "b", "home"}},
		{"q", NewMessage{LeaveBatch: true}, []string{"acme", "", ""}},
		{"q", NewMessage{AfterBatch: "b"}, []string{"acme", "b", "home"}},
		{"home", NewMessage{AfterBatch: "b"}, []string{"acme", "", ""}},
	} {
		f := FollowUp{NewMessage: tc.given, Queue: tc.queue}
		f.inherit(parent)
		require.Equal(t, tc.want, []string{f.GroupKey, f.BatchKey, f.BatchQueue})
		group, batch := f.Inherited()
		require.Equal(t, []bool{f.GroupKey == "acme", f.BatchKey == "b"}, []bool{group, batch})
	}
}
