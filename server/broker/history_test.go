package broker

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/broker/internal/history"
	"github.com/queuebox/queuebox/storage"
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
				Enqueued: 7, Claimed: 8, Completed: 1, Failed: 2, Lost: 1, Dead: 1, Backlog: 5, Peak: 5, CountedAt: got.CountedAt,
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
		a.Flush(t.Context())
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
	requireReason(t, err, ReasonPermissionDenied)
}
