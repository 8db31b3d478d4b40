package e2e

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// A group's limit, a checkpoint and a callback must pass from one replica to the other.
//
// Rules: G1, F1, CP1
func TestGroup_AcrossReplicas(t *testing.T) {
	EachParallel(t, func(t *testing.T, db *Database) {
		a, b, ctx := db.Start(t).Client(t), db.Start(t).Client(t), callContext(t)
		_, err := a.Admin.CreateQueue(ctx, &queueboxv1.CreateQueueRequest{Queue: &queueboxv1.Queue{Queue: "q", MaxInFlightPerGroup: new(int32(1))}})
		require.NoError(t, err)
		_, err = b.BatchEnqueue(ctx, &queueboxv1.BatchEnqueueRequest{Requests: []*queueboxv1.EnqueueRequest{
			{Queue: "q", GroupKey: "g", BatchKey: "b"}, {Queue: "q", GroupKey: "g", BatchKey: "b"}, {Queue: "q", AfterBatch: "b"},
		}})
		require.NoError(t, err)

		m := claimSoon(t, a, "q", time.Hour)
		empty, err := b.Claim(ctx, &queueboxv1.ClaimRequest{Queue: "q"})
		require.NoError(t, err)
		require.Empty(t, empty.GetMessages())
		_, err = a.Complete(ctx, completion("q", m))
		require.NoError(t, err)

		m = claimSoon(t, b, "q", time.Hour)
		_, err = b.Renew(ctx, &queueboxv1.RenewRequest{
			Queue: "q", MessageId: m.GetMessage().GetMessageId(), ClaimToken: m.GetClaimToken(), Checkpoint: []byte("half"),
		})
		require.NoError(t, err)
		_, err = b.Release(ctx, &queueboxv1.ReleaseRequest{Queue: "q", MessageId: m.GetMessage().GetMessageId(), ClaimToken: m.GetClaimToken()})
		require.NoError(t, err)
		m = claimSoon(t, a, "q", time.Hour)
		require.Equal(t, "half", string(m.GetMessage().GetCheckpoint()))
		_, err = a.Complete(ctx, completion("q", m))
		require.NoError(t, err)
		require.EqualValues(t, 2, claimSoon(t, b, "q", time.Hour).GetMessage().GetBatchOutcome().GetCompletedCount())
	})
}

// A batch fans out to two queues and joins in a third, while another of the same tenant is aborted.
//
// Rules: F1
func TestGroups_BatchesAcrossQueuesAndReplicas(t *testing.T) {
	EachParallel(t, func(t *testing.T, db *Database) {
		a, b, ctx := db.Start(t).Client(t), db.Start(t).Client(t), callContext(t)
		for _, batch := range []string{"aborted", "kept"} {
			_, err := a.BatchEnqueue(ctx, &queueboxv1.BatchEnqueueRequest{Requests: []*queueboxv1.EnqueueRequest{
				{Queue: "read", OrderingKey: "file", GroupKey: "tenant", BatchKey: batch, BatchQueue: "publish"},
				{Queue: "publish", AfterBatch: batch, RequireSuccess: true},
			}})
			require.NoError(t, err)
		}
		require.EqualValues(t, 1, cancelBatch(t, b, "publish", "aborted").GetCancelledCount())

		done := completion("read", claimSoon(t, a, "read", time.Hour))
		done.FollowUps = []*queueboxv1.EnqueueRequest{{Queue: "write"}}
		_, err := b.Complete(ctx, done)
		require.NoError(t, err)
		progress, err := a.GetBatch(ctx, &queueboxv1.GetBatchRequest{Queue: "publish", BatchKey: "kept"})
		require.NoError(t, err)
		require.EqualValues(t, 1, progress.GetBatch().GetUnfinishedCount())
		require.EqualValues(t, 1, progress.GetBatch().GetWaitingCallbackCount())

		claimSoon(t, a, "write", time.Second)
		m := claimSoon(t, b, "write", time.Hour) // after the lease has expired
		require.Equal(t, "tenant", m.GetMessage().GetGroupKey())
		require.EqualValues(t, 2, m.GetMessage().GetAttempt())
		_, err = b.Complete(ctx, completion("write", m))
		require.NoError(t, err)

		callback := claimSoon(t, a, "publish", time.Hour).GetMessage()
		require.Equal(t, "kept", callback.GetAfterBatch())
		require.EqualValues(t, 2, callback.GetBatchOutcome().GetCompletedCount())
	})
}
