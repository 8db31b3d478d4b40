package broker

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/internal/telemetry/history"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/faults"
)

// recentTotal returns the sum of the recent history of queue "q".
func (h *harness) recentTotal() HistoryPoint {
	h.t.Helper()
	q, err := h.GetQueue(h.t.Context(), Caller{}, "q")
	require.NoError(h.t, err)
	recent, err := h.env.history.Recent(h.t.Context())
	require.NoError(h.t, err)
	return recent.Queue(q.ID, 0).Total()
}

func TestM8HistorySumsTheReplicas(t *testing.T) {
	withReplicas(t, func(t *testing.T, a, b *harness) {
		a.add(4)
		b.add(2)
		time.Sleep(2 * time.Second)
		require.NoError(t, a.apply(complete(a.take(), NewMessage{Queue: "q"})))
		require.NoError(t, b.apply(Settlement{Queue: "q", Claim: RefOf(b.take()), Action: storage.ActionRetry, Error: "timeout\nstack", Delay: time.Hour, HasDelay: true}))
		require.NoError(t, b.apply(Settlement{Queue: "q", Claim: RefOf(b.take()), Action: storage.ActionDeadLetter, Error: "timeout"}))
		_, err := b.Claim(t.Context(), Caller{}, ClaimRequest{Queue: "q", WorkerID: "crashes", Lease: time.Second, MaxMessages: 4})
		require.NoError(t, err)
		time.Sleep(2 * time.Second)
		require.NoError(t, b.apply(Settlement{Queue: "q", Claim: RefOf(b.take()), Action: storage.ActionRelease}))
		require.EqualValues(t, 5, a.recentTotal().Enqueued, "a replica sees its own events at once")

		time.Sleep(history.Step)
		for _, span := range []time.Duration{time.Hour, 24 * time.Hour} {
			h, err := a.QueueHistory(t.Context(), Caller{}, "q", span)
			require.NoError(t, err)
			got := h.Total()
			require.Equal(t, HistoryPoint{
				Enqueued: 7, Claimed: 8, Completed: 1, Failed: 2, Lost: 4, Dead: 1, Released: 1, Backlog: 5, Peak: 5, CountedAt: got.CountedAt, LastLost: got.LastLost,
				WaitSeconds: got.WaitSeconds, MaxWait: got.MaxWait,
				Errors: history.Tally{{Text: "timeout", Count: 2}}, Workers: history.Tally{{Text: "crashes", Count: 1}},
			}, got)
			require.GreaterOrEqual(t, got.MaxWait, 2*time.Second)
			require.Equal(t, got, b.recentTotal())
		}
	})
}

func TestM8StoppingReplicaWritesItsHistory(t *testing.T) {
	withReplicas(t, func(t *testing.T, a, b *harness) {
		a.add(3)
		a.Drain()
		timedOut, cancel := context.WithCancel(t.Context())
		cancel()
		a.Flush(timedOut)
		require.EqualValues(t, 3, b.recentTotal().Enqueued)
	})
}

func TestM8RecreatedQueueHasNoHistory(t *testing.T) {
	withReplicas(t, func(t *testing.T, a, _ *harness) {
		a.add(3)
		a.Flush(t.Context())
		_, err := a.DeleteQueue(t.Context(), Caller{}, "q", true)
		require.NoError(t, err)
		a.add(1)
		require.EqualValues(t, 1, a.recentTotal().Enqueued)
	})
}

func TestM8HistoryNeedsTheObserverRole(t *testing.T) {
	h := newHarness(t)
	h.add(1)
	p := auth.Unrestricted("tenant")
	p.Grants[0].Pattern = "other"
	_, err := h.QueueHistory(t.Context(), Caller{Principal: p}, "q", time.Hour)
	_ = requireReason(t, err, ReasonPermissionDenied)
}

func TestM8D18UnchangingBacklogIsChartedWithoutWrites(t *testing.T) {
	withReplicas(t, func(t *testing.T, a, b *harness) {
		a.add(3)
		time.Sleep(2 * history.Step)
		statements := func() int {
			return a.faults.Calls(faults.PutRecord) + a.faults.Calls(faults.GetRecords) + a.faults.Calls(faults.LiveStats)
		}
		before := statements()
		time.Sleep(3 * history.Step)
		require.Equal(t, before, statements())
		require.Zero(t, b.faults.Calls(faults.PutRecord))

		// The first span begins before the messages arrived, and the second after the last write.
		for span, first := range map[time.Duration]int64{time.Hour: 0, 2 * history.Step: 3} {
			h, err := b.QueueHistory(t.Context(), Caller{}, "q", span)
			require.NoError(t, err)
			require.Equal(t, []int64{first, 3}, []int64{h.Points[0].Backlog, h.Points[len(h.Points)-1].Backlog})
		}
	})
}

func TestM8NewBacklogIsNotChartedInThePast(t *testing.T) {
	withReplicas(t, func(t *testing.T, a, b *harness) {
		a.add(3)
		h, err := b.QueueHistory(t.Context(), Caller{}, "q", time.Hour)
		require.NoError(t, err)
		require.Zero(t, h.Total().Peak)
	})
}

func TestM8HistoryCountsClientTransactionsAndOperators(t *testing.T) {
	gaugeTest(t, func(c *Config) { c.QueueLabels = 0 }, func(t *testing.T, h *harness) {
		h.fill("q", 0)
		h.commit("q", 5)
		require.NoError(t, h.env.ingestAll(t.Context(), storage.IncomingFilter{}, time.Second))
		growth := func() int64 { return h.recentTotal().Growth() }
		require.NoError(t, h.apply(Settlement{Queue: "q", Claim: RefOf(h.take()), Action: storage.ActionDeadLetter, ReasonCode: "bounced"}))
		require.EqualValues(t, 5, h.recentTotal().Enqueued)
		require.Equal(t, "bounced", h.recentTotal().Errors.Top())
		require.EqualValues(t, 4, growth())

		in := func(s storage.State) BulkRequest {
			return BulkRequest{Queue: "q", Filter: Filter{States: []storage.State{s}}}
		}
		require.NoError(t, errorOf(h.Redrive(t.Context(), Caller{}, RedriveRequest{BulkRequest: in(storage.StateDead)})))
		require.EqualValues(t, 5, growth())
		require.NoError(t, errorOf(h.Cancel(t.Context(), Caller{}, CancelRequest{Queue: "q", IdempotencyKey: "k3"})))
		require.NoError(t, errorOf(h.Purge(t.Context(), Caller{}, in(storage.StateCancelled))))
		require.EqualValues(t, 4, growth())
		require.NoError(t, errorOf(h.Purge(t.Context(), Caller{}, in(storage.StatePending))))
		require.Zero(t, growth())
	})
}
