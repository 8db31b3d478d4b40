package broker

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/faults"
)

// fixedCounts reports the same counts for every queue.
type fixedCounts struct {
	storage.Store
	stats storage.QueueStats
}

func (s *fixedCounts) QueueStats(context.Context, int64, storage.CountScope) (storage.QueueStats, error) {
	return s.stats, nil
}

// In virtual time every count is cheap, so Recount always repeats it.
func TestRunningMessagesOfALargeQueue(t *testing.T) { synctest.Test(t, testRunningMessages) }

func testRunningMessages(t *testing.T) {
	store := &fixedCounts{}
	h := newHarness(t, func(c *Config) { store.Store, c.Store = c.Store, store })
	for range sampleRows/1000 + 1 {
		h.add(1000)
	}
	q, err := h.GetQueue(t.Context(), Caller{}, "q")
	require.NoError(t, err)
	// counted stores a count of the queue in the broker's cache.
	counted := func(st storage.QueueStats) {
		st.Ready = sampleRows + 1
		store.stats = st
		require.NoError(t, errorOf(h.env.counts.Recount(t.Context(), q)))
	}
	running := func() ([]storage.Message, string) {
		ms, next, err := h.RunningMessages(t.Context(), Caller{}, "q", 2)
		require.NoError(t, err)
		return ms, next
	}
	for st, scans := range map[storage.QueueStats]int{{}: 0, {Leased: 1}: 1, {LeaseExpired: 1}: 1} {
		counted(st)
		before := h.faults.Calls(faults.ListMessages)
		ms, _ := running()
		require.Empty(t, ms)
		require.Equal(t, scans, h.faults.Calls(faults.ListMessages)-before, "scan only if the count has leases that the sample lacks: %+v", st)
	}

	counted(storage.QueueStats{})
	_, err = h.Claim(t.Context(), Caller{}, ClaimRequest{Queue: "q", MaxMessages: 20, Lease: time.Hour})
	require.NoError(t, err)
	want, wantNext, err := h.ListMessages(t.Context(), Caller{}, ListRequest{
		Queue: "q", Filter: Filter{States: []storage.State{storage.StateProcessing}}, Page: Page{Size: 2},
	})
	require.NoError(t, err)
	require.Len(t, want, 2)
	got, next := running()
	require.Equal(t, want, got, "leases that are newer than the count are listed")
	require.Equal(t, wantNext, next)

	_, _, err = h.RunningMessages(t.Context(), h.principal("p", "observer:other"), "q", 2)
	_ = requireReason(t, err, ReasonPermissionDenied)
}
