package e2e

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// startBatch enqueues one member to "q", and returns the id of its strict callback in "imports".
func startBatch(t *testing.T, c *Client, key string, delayMs int64) string {
	t.Helper()
	out, err := c.BatchEnqueue(callContext(t), &queueboxv1.BatchEnqueueRequest{Requests: []*queueboxv1.EnqueueRequest{
		{Queue: "q", BatchKey: key, BatchQueue: "imports", DelayMs: delayMs},
		{Queue: "imports", AfterBatch: key, RequireSuccess: true},
	}})
	require.NoError(t, err)
	return out.GetResponses()[1].GetMessageId()
}

// Rules: F2, F6
func TestBatch_IsIndependentOfDebouncedFollowUps(t *testing.T) {
	EachParallel(t, func(t *testing.T, db *Database) {
		c := db.Start(t).Client(t)
		reindex := &queueboxv1.EnqueueRequest{Queue: "search", OrderingKey: "tenant", ReplacePending: true}
		runMember := func() {
			done := completion("q", claimOne(t, c, "q", time.Minute))
			done.FollowUps = []*queueboxv1.EnqueueRequest{reindex}
			_, err := c.Complete(callContext(t), done)
			require.NoError(t, err)
		}
		callback := startBatch(t, c, "published", 0)
		runMember()
		enqueueCopies(t, c, 1, reindex)
		require.Equal(t, callback, claimSoon(t, c, "imports", time.Minute).GetMessage().GetMessageId())

		startBatch(t, c, "aborted", 0)
		runMember()
		cancelBatch(t, c, "imports", "aborted")
		require.Len(t, claim(t, c, "search", 10, time.Minute), 1, "the follow-up also stands for the message that it replaced")
	})
}

func TestExplain_FindsHeldBatchesBehindHealthyOnes(t *testing.T) {
	EachParallel(t, func(t *testing.T, db *Database) {
		c := db.Start(t).Client(t)
		for i := range 20 {
			startBatch(t, c, fmt.Sprint("due-later-", i), monthMs)
		}
		for i := range 32 {
			startBatch(t, c, fmt.Sprint("held-", i), 0)
		}
		deadLetter(t, c, 32, "outage")
		held := func() string {
			x, err := c.Admin.ExplainQueue(callContext(t), &queueboxv1.ExplainQueueRequest{Queue: "imports"})
			require.NoError(t, err)
			return x.GetFindings()[0].GetDescription()
		}
		require.Regexp(t, `held by batch "held-0".* 31 other batches`, held())

		byKey := &queueboxv1.MessageFilter{BatchKey: new("held-0")}
		require.EqualValues(t, 1, redriveAll(t, c, &queueboxv1.RedriveMessagesRequest{Queue: "q", Filter: byKey}))
		require.Regexp(t, `held by batch "held-1".* 30 other batches`, held())
	})
}
