package admin_test

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/admin"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker"
	"github.com/queuebox/queuebox/server/internal/replica/replicatest"
	"github.com/queuebox/queuebox/storage"
)

// addMembers enqueues n members of the batch "b", whose home queue is "q".
func addMembers(h *replicatest.Replica, queue string, n int) {
	h.T.Helper()
	member := storage.NewMessage{Queue: queue, Batch: storage.BatchRef{Queue: "q", Key: "b"}}
	_, err := h.Enqueue(h.T.Context(), access.Caller{}, slices.Repeat([]storage.NewMessage{member}, n))
	require.NoError(h.T, err)
}

// Rules: F7
func TestBatches_CancelBatchSkipsTheQueuesOfOthers(t *testing.T) {
	h := replicatest.New(t)
	for _, queue := range []string{"q", "theirs", "deleted"} {
		addMembers(h, queue, 1)
	}
	_, err := h.DeleteQueue(t.Context(), access.Caller{}, "deleted", "", true)
	require.NoError(t, err)
	res, err := h.CancelBatch(t.Context(), h.Principal("p", "producer:q", "observer:theirs"), "q", "b", "")
	require.NoError(t, err)
	require.Empty(t, res.ResumeToken)
	require.Equal(t, []string{"theirs"}, res.SkippedQueues)
	require.Empty(t, h.Poll("q", "w", 1))
	require.Len(t, h.Poll("theirs", "w", 1), 1)
}

// Rules: F7, DB4
func TestBatches_RedriveSkipsObsoleteDeadLetters(t *testing.T) {
	h := replicatest.New(t)
	send := func(m storage.NewMessage) {
		require.NoError(t, replicatest.ErrorOf(h.EnqueueOne(t.Context(), access.Caller{}, m)))
	}
	reject := func(c storage.Claimed) {
		s := replicatest.Complete(c)
		s.Action = storage.ActionDeadLetter
		require.NoError(t, h.Apply(s))
	}
	addMembers(h, "q", 1)
	h.CompleteAll()
	send(storage.NewMessage{Queue: "q", AfterBatch: "b"})
	reject(h.Take())
	require.NoError(t, replicatest.ErrorOf(h.CancelBatch(t.Context(), access.Caller{}, "q", "b", "")))

	version := storage.NewMessage{Queue: "q", OrderingKey: "k", ReplacePending: true}
	send(version)
	old := h.Take()
	require.NoError(t, replicatest.ErrorOf(h.Store.Cancel(t.Context(), old.Message.Ref)))
	send(version)
	reject(old)

	req := admin.BulkRequest{Queue: "q", All: true}
	res, err := h.Redrive(t.Context(), access.Caller{}, admin.RedriveRequest{BulkRequest: req})
	require.NoError(t, err)
	require.Zero(t, res.Count)
	require.Len(t, res.Report.Skipped, 1)
	require.Equal(t, admin.SkipObsolete, res.Report.Skipped[0].Reason)
	require.EqualValues(t, 2, res.Report.Skipped[0].Count)
}

// Rules: F7
func TestBatches_CancelBatchContinuesFromItsToken(t *testing.T) {
	h := replicatest.New(t)
	addMembers(h, "q", storage.MaxChange+1)
	addMembers(h, "other", 1)
	require.NoError(t, replicatest.ErrorOf(h.EnqueueOne(t.Context(), access.Caller{}, storage.NewMessage{Queue: "q", AfterBatch: "b"})))
	h.Drain() // every call now ends after one page

	res, err := h.CancelBatch(t.Context(), access.Caller{}, "q", "b", "")
	require.NoError(t, err)
	require.Zero(t, res.Batch.Callbacks)
	require.Positive(t, res.Batch.Unfinished)
	for calls := 0; res.ResumeToken != ""; calls++ {
		require.Less(t, calls, 10)
		res, err = h.CancelBatch(t.Context(), access.Caller{}, "q", "b", res.ResumeToken)
		require.NoError(t, err)
	}
	require.Zero(t, res.Batch.Unfinished)
	require.Equal(t, storage.BatchOutcome{Cancelled: storage.MaxChange + 2}, res.Batch.Outcome)
}

// A filter that looked up the home queue would also reveal, in its token, whether that exists (A6).
//
// Rules: M2
func TestBatches_FilterSelectsMembersOfADeletedHome(t *testing.T) {
	h := replicatest.New(t)
	addMembers(h, "rows", 1)
	_, err := h.DeleteQueue(t.Context(), access.Caller{}, "q", "", true)
	require.NoError(t, err)
	filter := api.Filter{BatchKey: "b", BatchQueue: "q"}
	res, err := h.CancelMessages(t.Context(), access.Caller{}, admin.BulkRequest{Queue: "rows", Filter: filter})
	require.NoError(t, err)
	require.EqualValues(t, 1, res.Count)
}

// Rules: F7
func TestBatches_CancelBatchSparesMembersOfAnEarlierHome(t *testing.T) {
	h := replicatest.New(t)
	addMembers(h, "rows", 1)
	_, err := h.DeleteQueue(t.Context(), access.Caller{}, "q", "", true)
	require.NoError(t, err)
	addMembers(h, "rows", 1)
	// The follow-up has the earlier batch, and a position after the first member of the new one.
	first := h.Poll("rows", "w", 1)[0]
	done := replicatest.Complete(first, storage.NewMessage{Queue: "rows"})
	done.Queue = "rows"
	require.NoError(t, h.Apply(done))

	res, err := h.CancelBatch(t.Context(), access.Caller{}, "q", "b", "")
	require.NoError(t, err)
	require.Equal(t, storage.BatchOutcome{Cancelled: 1}, res.Batch.Outcome)
	require.Len(t, h.Poll("rows", "w", 2), 1)
}

// Rules: F4
func TestBatches_RedriveTakesCallbacksLast(t *testing.T) {
	h := replicatest.New(t)
	// Each level fills a page, ahead of the level for which it waits.
	level := func(awaited, joined string) []storage.NewMessage {
		m := storage.NewMessage{Queue: "q", AfterBatch: awaited, Batch: storage.BatchRef{Key: joined}}
		return slices.Repeat([]storage.NewMessage{m}, storage.MaxChange)
	}
	ms := slices.Concat(level("a", ""), level("b", "a"), level("c", "b"), level("", "c"))
	require.NoError(t, replicatest.ErrorOf(h.Enqueue(t.Context(), access.Caller{}, ms)))
	for range 4 {
		var deaths []broker.Settlement
		for _, m := range h.Poll("q", "w", len(ms)) {
			deaths = append(deaths, broker.Settlement{Queue: "q", Claim: api.RefOf(m), Action: storage.ActionDeadLetter})
		}
		require.NoError(t, replicatest.ErrorOf(h.Settle(t.Context(), access.Caller{}, deaths)))
	}
	h.Drain() // every call now ends after one page

	req := admin.RedriveRequest{BulkRequest: admin.BulkRequest{Queue: "q", All: true}}
	res := admin.BulkResult{More: true}
	for calls := 0; res.More; calls++ {
		require.Less(t, calls, 30)
		var err error
		res, err = h.Redrive(t.Context(), access.Caller{}, req)
		require.NoError(t, err)
		req.ResumeToken = res.ResumeToken
	}
	require.EqualValues(t, len(ms), res.Report.Count)
	for _, key := range []string{"a", "b", "c"} {
		b, err := h.GetBatch(t.Context(), access.Caller{}, "q", key)
		require.NoError(t, err)
		require.Equal(t, []int64{storage.MaxChange, storage.MaxChange}, []int64{b.Unfinished, b.Callbacks}, key)
	}
}

func (s lockingStore) Redrive(ctx context.Context, p storage.RedriveParams) (storage.BulkResult, error) {
	p.Messages = slices.DeleteFunc(slices.Clone(p.Messages), func(m storage.Message) bool { return m.Ref == s.locked })
	if len(p.Messages) == 0 {
		return storage.BulkResult{}, nil
	}
	return s.Store.Redrive(ctx, p)
}

// Rules: F4
func TestBatches_RedriveReportsALockedMessageOnce(t *testing.T) {
	levels := []storage.NewMessage{
		{Queue: "q", AfterBatch: "a"},
		{Queue: "q", AfterBatch: "b", Batch: storage.BatchRef{Key: "a"}},
		{Queue: "q", AfterBatch: "c", Batch: storage.BatchRef{Key: "b"}},
		{Queue: "q", Batch: storage.BatchRef{Key: "c"}},
	}
	for level := range levels {
		synctest.Test(t, func(t *testing.T) {
			h := replicatest.New(t)
			stored, err := h.Enqueue(t.Context(), access.Caller{}, slices.Clone(levels))
			require.NoError(t, err)
			for range levels {
				require.NoError(t, h.Apply(broker.Settlement{Queue: "q", Claim: api.RefOf(h.Take()), Action: storage.ActionDeadLetter}))
			}
			locked := stored.Items[level].Ref
			locking := replicatest.Attach(t, lockingStore{Store: h.Store, locked: locked})
			req := admin.RedriveRequest{BulkRequest: everything()}
			res := admin.BulkResult{More: true}
			for res.More {
				res, err = locking.Redrive(t.Context(), access.Caller{}, req)
				require.NoError(t, err)
				req.ResumeToken = res.ResumeToken
			}
			require.EqualValues(t, len(levels)-1, res.Report.Count)
			require.Equal(t, []admin.Skipped{{Reason: admin.SkipLocked, Count: 1, MessageIDs: []string{wireid.Message(locked)}}}, res.Report.Skipped)
		})
	}
}

func TestPurge_WithALimitDeletesWhatItsPreviewShows(t *testing.T) {
	h := replicatest.New(t)
	addMembers(h, "q", 1)
	sent, err := h.Enqueue(t.Context(), access.Caller{}, []storage.NewMessage{{Queue: "q", AfterBatch: "b"}, {Queue: "q"}, {Queue: "q"}})
	require.NoError(t, err)
	h.Drain() // every call now ends after one page
	req := admin.BulkRequest{Queue: "q", All: true, MaxMessages: 2}
	var shown []storage.Ref
	for _, req.DryRun = range []bool{true, false} {
		res := admin.BulkResult{More: true}
		for res.More {
			res, err = h.Purge(t.Context(), access.Caller{}, req)
			require.NoError(t, err)
			req.ResumeToken = res.ResumeToken
			for _, m := range res.Report.Sample {
				shown = append(shown, m.Ref)
			}
		}
		require.EqualValues(t, 2, res.Report.Count)
	}
	require.Equal(t, []storage.Ref{sent.Items[0].Ref, sent.Items[2].Ref}, shown)
	for _, m := range h.Snapshot() {
		require.NotContains(t, shown, m.Ref)
	}
}
