package diagnosis_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/admin"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker"
	"github.com/queuebox/queuebox/server/internal/diagnosis"
	"github.com/queuebox/queuebox/server/internal/replica/replicatest"
	"github.com/queuebox/queuebox/server/options"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/faults"
)

// fixedCounts reports the same counts for every queue.
type fixedCounts struct {
	storage.Store
	stats storage.QueueStats
}

func (s *fixedCounts) QueueStats(context.Context, int64, storage.CountOptions) (storage.QueueStats, error) {
	return s.stats, nil
}

func TestRunning_MessagesOfALargeQueue(t *testing.T) { synctest.Test(t, testRunningMessages) }

func testRunningMessages(t *testing.T) {
	store := &fixedCounts{}
	h := replicatest.New(t, func(c *options.Options) { store.Store, c.Store = c.Store, store })
	for range diagnosis.SampleRows/1000 + 1 {
		h.Add(1000)
	}
	q, err := h.GetQueue(t.Context(), access.Caller{}, "q")
	require.NoError(t, err)
	// counted stores a count of the queue in the broker's cache.
	counted := func(st storage.QueueStats) {
		st.Ready = diagnosis.SampleRows + 1
		store.stats = st
		require.NoError(t, replicatest.ErrorOf(h.Catalog.Counts.Recount(t.Context(), q)))
	}
	running := func() ([]storage.Message, string) {
		ms, next, err := h.RunningMessages(t.Context(), access.Caller{}, "q", 2)
		require.NoError(t, err)
		return ms, next
	}
	for st, scans := range map[storage.QueueStats]int{{}: 0, {Running: 1}: 1, {LeaseExpired: 1}: 0} {
		counted(st)
		before := h.Store.Calls(faults.ListMessages)
		ms, _ := running()
		require.Empty(t, ms)
		require.Equal(t, scans, h.Store.Calls(faults.ListMessages)-before, "scan only if the count has leases that the sample lacks: %+v", st)
	}

	counted(storage.QueueStats{})
	_, err = h.Claim(t.Context(), access.Caller{}, broker.ClaimRequest{Queue: "q", MaxMessages: 20, Lease: time.Hour})
	require.NoError(t, err)
	want, wantNext, err := h.ListMessages(t.Context(), access.Caller{}, admin.ListRequest{
		Queue: "q", Filter: api.Filter{Statuses: []storage.Status{storage.StatusRunning}}, Page: api.Page{Size: 2}, IncludePreview: true,
	})
	require.NoError(t, err)
	require.Len(t, want, 2)
	got, next := running()
	require.Equal(t, want, got, "leases that are newer than the count are listed")
	require.Equal(t, wantNext, next)

	_, _, err = h.RunningMessages(t.Context(), h.Principal("p", "observer:other"), "q", 2)
	_ = replicatest.RequireReason(t, err, api.ReasonPermissionDenied)
}
