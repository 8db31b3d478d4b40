package postgres

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// Rules: C18
func TestSweepWindow_WholeSearchesAreSpacedByTheirCost(t *testing.T) {
	now := time.Unix(0, 0)
	w := newSweepWindow()
	w.now = func() time.Time { return now }
	expired, cancel := context.WithDeadline(t.Context(), now)
	defer cancel()
	// searchWhole returns how long the search leaves older messages unseen.
	searchWhole := func(ctx context.Context, took time.Duration, err error) time.Duration {
		began := now
		w.end(ctx, w.begin(), took, err)
		for w.begin().windowUS != nil {
			w.end(t.Context(), w.begin(), time.Millisecond, nil)
			now = now.Add(time.Second)
		}
		return now.Sub(began)
	}
	require.Zero(t, searchWhole(t.Context(), time.Millisecond, nil))
	require.Zero(t, searchWhole(t.Context(), 5*time.Second, nil), "one search was stalled")
	require.Zero(t, searchWhole(t.Context(), time.Millisecond, nil))
	require.Zero(t, searchWhole(t.Context(), 100*time.Millisecond, nil))
	require.Equal(t, 2*time.Second, searchWhole(t.Context(), 100*time.Millisecond, nil), "the machine stays busy")
	require.Equal(t, 2*time.Second, searchWhole(t.Context(), 5*time.Second, nil))
	require.Zero(t, searchWhole(t.Context(), 0, storage.ErrUnavailable), "a failed search is repeated")
	require.Equal(t, 30*time.Second, searchWhole(expired, 0, storage.ErrUnavailable), "a timeout counts as slow")
	require.Zero(t, searchWhole(t.Context(), time.Millisecond, nil), "the old snapshot has ended")
}
