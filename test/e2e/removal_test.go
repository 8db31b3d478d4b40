package e2e

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/storage"
)

const monthMs = 30 * 24 * 3_600_000

// enqueueCopies enqueues n copies of m, and returns the id of the first.
func enqueueCopies(t *testing.T, c *Client, n int, m *queueboxv1.EnqueueRequest) string {
	t.Helper()
	out, err := c.BatchEnqueue(callContext(t), &queueboxv1.BatchEnqueueRequest{Requests: slices.Repeat([]*queueboxv1.EnqueueRequest{m}, n)})
	require.NoError(t, err)
	return out.GetResponses()[0].GetMessageId()
}

// deliveredDuring returns the number of messages that idle workers receive while action runs.
func deliveredDuring(t *testing.T, c *Client, queue string, action func()) int64 {
	t.Helper()
	ctx, stop := context.WithCancel(t.Context())
	var (
		workers   sync.WaitGroup
		delivered atomic.Int64
	)
	for range 2 {
		workers.Go(func() {
			for ctx.Err() == nil {
				out, err := c.Claim(ctx, &queueboxv1.ClaimRequest{Queue: queue, WaitMs: 10_000})
				delivered.Add(int64(len(out.GetMessages())))
				if ctx.Err() == nil && !assert.NoError(t, err) {
					return
				}
			}
		})
	}
	action()
	stop()
	workers.Wait()
	return delivered.Load()
}

type resumable interface {
	GetMore() bool
	GetResumeToken() string
}

// finishRun repeats a call until its run has ended, and returns the last response.
func finishRun[R resumable](t *testing.T, call func(token string) (R, error)) (last R) {
	t.Helper()
	for more := true; more; more = last.GetMore() {
		var err error
		last, err = call(last.GetResumeToken())
		require.NoError(t, err)
	}
	return last
}

func cancelBatch(t *testing.T, c *Client, queue, key string) *queueboxv1.Batch {
	t.Helper()
	return finishRun(t, func(token string) (*queueboxv1.CancelBatchResponse, error) {
		return c.CancelBatch(callContext(t), &queueboxv1.CancelBatchRequest{Queue: queue, BatchKey: key, ResumeToken: token})
	}).GetBatch()
}

// backlogs returns functions that fill a queue with several pages of messages that cannot run yet.
// Each returns the number of its messages.
func backlogs(c *Client) map[string]func(t *testing.T, queue string) int64 {
	const page = storage.MaxChange
	return map[string]func(*testing.T, string) int64{
		"ordering key": func(t *testing.T, queue string) int64 {
			enqueueCopies(t, c, 1, &queueboxv1.EnqueueRequest{Queue: queue, OrderingKey: "k", BatchKey: "b", DelayMs: monthMs})
			enqueueCopies(t, c, 2*page, &queueboxv1.EnqueueRequest{Queue: queue, OrderingKey: "k", BatchKey: "b"})
			return 1 + 2*page
		},
		"large payloads": func(t *testing.T, queue string) int64 {
			enqueueCopies(t, c, 1, &queueboxv1.EnqueueRequest{Queue: queue, OrderingKey: "k", DelayMs: monthMs})
			for range 9 {
				enqueueCopies(t, c, 1, &queueboxv1.EnqueueRequest{Queue: queue, OrderingKey: "k", Payload: make([]byte, storage.MaxChangeBytes/4)})
			}
			return 10
		},
		// Neither order of position takes each level before the one for which it waits.
		"nested batches": func(t *testing.T, queue string) int64 {
			level := func(m *queueboxv1.EnqueueRequest) []*queueboxv1.EnqueueRequest {
				m.Queue = queue
				return slices.Repeat([]*queueboxv1.EnqueueRequest{m}, page)
			}
			_, err := c.BatchEnqueue(callContext(t), &queueboxv1.BatchEnqueueRequest{Requests: slices.Concat(
				level(&queueboxv1.EnqueueRequest{AfterBatch: "middle", BatchKey: "outer"}),
				level(&queueboxv1.EnqueueRequest{AfterBatch: "outer"}),
				level(&queueboxv1.EnqueueRequest{AfterBatch: "inner", BatchKey: "middle"}),
				level(&queueboxv1.EnqueueRequest{BatchKey: "inner", DelayMs: monthMs}),
			)})
			require.NoError(t, err)
			return 4 * page
		},
	}
}

// Rules: M2, F7
func TestRemoval_DeliversNoSelectedMessage(t *testing.T) {
	EachParallel(t, func(t *testing.T, db *Database) {
		c := db.Start(t).Client(t)
		check := func(operation, backlog string, remove func(t *testing.T, queue string) int64) {
			queue := operation + " " + backlog
			t.Run(queue, func(t *testing.T) {
				want := backlogs(c)[backlog](t, queue)
				var removed int64
				require.Zero(t, deliveredDuring(t, c, queue, func() { removed = remove(t, queue) }))
				require.Equal(t, want, removed)
			})
		}
		for backlog := range backlogs(c) {
			check("purge", backlog, func(t *testing.T, queue string) int64 {
				return finishRun(t, func(token string) (*queueboxv1.PurgeMessagesResponse, error) {
					return c.Admin.PurgeMessages(callContext(t), &queueboxv1.PurgeMessagesRequest{Queue: queue, All: true, ResumeToken: token})
				}).GetReport().GetMessageCount()
			})
			check("cancel", backlog, func(t *testing.T, queue string) int64 {
				return finishRun(t, func(token string) (*queueboxv1.CancelMessagesResponse, error) {
					return c.Admin.CancelMessages(callContext(t), &queueboxv1.CancelMessagesRequest{Queue: queue, All: true, ResumeToken: token})
				}).GetReport().GetMessageCount()
			})
		}
		check("abort", "ordering key", func(t *testing.T, queue string) int64 { return cancelBatch(t, c, queue, "b").GetCancelledCount() })
	})
}

// Rules: F7
func TestRedrive_SkipsTheMembersOfACancelledBatch(t *testing.T) {
	EachParallel(t, func(t *testing.T, db *Database) {
		c := db.Start(t).Client(t)
		enqueueCopies(t, c, 2, &queueboxv1.EnqueueRequest{Queue: "q", BatchKey: "aborted", BatchQueue: "imports"})
		kept := enqueueCopies(t, c, 1, &queueboxv1.EnqueueRequest{Queue: "q", BatchKey: "kept", BatchQueue: "imports"})
		deadLetter(t, c, 3, "outage")
		cancelBatch(t, c, "imports", "aborted")
		for _, dryRun := range []bool{true, false} {
			report := finishRun(t, func(token string) (*queueboxv1.RedriveMessagesResponse, error) {
				return c.Admin.RedriveMessages(callContext(t), &queueboxv1.RedriveMessagesRequest{Queue: "q", All: true, DryRun: dryRun, ResumeToken: token})
			}).GetReport()
			require.EqualValues(t, 1, report.GetMessageCount())
			require.Equal(t, queueboxv1.SkipReason_SKIP_REASON_OBSOLETE, report.GetSkipped()[0].GetReason())
			require.EqualValues(t, 2, report.GetSkipped()[0].GetMessageCount())
		}
		require.Equal(t, kept, claimOne(t, c, "q", time.Minute).GetMessage().GetMessageId())
	})
}

func TestReschedule_DeliversScheduledMessagesOnlyIfAsked(t *testing.T) {
	EachParallel(t, func(t *testing.T, db *Database) {
		c := db.Start(t).Client(t)
		reschedule := func(filter *queueboxv1.MessageFilter, allowEarlier bool) int64 {
			filter.GroupKey = new("acme")
			return finishRun(t, func(token string) (*queueboxv1.RescheduleMessagesResponse, error) {
				return c.Admin.RescheduleMessages(callContext(t), &queueboxv1.RescheduleMessagesRequest{
					Queue: "q", Filter: filter, AllowEarlier: allowEarlier, ResumeToken: token,
				})
			}).GetReport().GetMessageCount()
		}
		retrying := enqueueCopies(t, c, 1, &queueboxv1.EnqueueRequest{Queue: "q", GroupKey: "acme"})
		token := claimOne(t, c, "q", time.Minute).GetClaimToken()
		_, err := c.Retry(callContext(t), &queueboxv1.RetryRequest{Queue: "q", MessageId: retrying, ClaimToken: token, DelayMs: new(int64(monthMs))})
		require.NoError(t, err)
		named := enqueueCopies(t, c, 1, &queueboxv1.EnqueueRequest{Queue: "q", GroupKey: "acme", DelayMs: monthMs})
		enqueueCopies(t, c, 2, &queueboxv1.EnqueueRequest{Queue: "q", GroupKey: "acme", OrderingKey: "k", DelayMs: monthMs})

		scheduled := []queueboxv1.MessageStatus{queueboxv1.MessageStatus_MESSAGE_STATUS_SCHEDULED}
		require.EqualValues(t, 1, reschedule(&queueboxv1.MessageFilter{}, false), "the retry")
		require.EqualValues(t, 1, reschedule(&queueboxv1.MessageFilter{MessageIds: []string{named}}, false))
		require.EqualValues(t, 1, reschedule(&queueboxv1.MessageFilter{Statuses: scheduled}, false), "the key's head")
		require.EqualValues(t, 1, reschedule(&queueboxv1.MessageFilter{}, true), "the blocked message")
	})
}
