package storagetest

import (
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// countTests covers queue statistics, which one replica computes and all replicas read (L3).
func countTests() []testCase {
	return []testCase{
		{name: "L3_statistics_are_shared_by_replicas", clocks: settable, run: countsKept},
		{name: "L3_named_queue_is_counted_immediately", clocks: bothClocks, run: countsOfOne},
		{name: "L3_large_queue", clocks: settable, run: countsOfMany},
		{name: "L3_one_replica_counts_at_a_time", clocks: bothClocks, run: countsByOne},
		{name: "L3_E7_expired_message_is_not_ready", clocks: settable, run: countsExpired},
		{name: "L3_unknown_queue", clocks: bothClocks, run: countsUnknown},
	}
}

func (e *env) storedStats(t *testing.T) storage.QueueStats {
	t.Helper()
	st, err := e.store.StoredStats(t.Context(), e.queue.ID)
	require.NoError(t, err)
	return st
}

// count refreshes the statistics of the given queues, or of all queues if none is given. It returns
// the number of queues refreshed.
func (e *env) count(t *testing.T, queues ...int64) int {
	t.Helper()
	res, err := e.store.Count(t.Context(), storage.CountParams{Queues: queues})
	require.NoError(t, err)
	return res.Counted
}

func countsKept(t *testing.T, e *env) {
	e.advance(t, time.Hour)
	e.enqueueN(t, 5)
	e.enqueueOne(t, delay(time.Minute))
	e.complete(t, e.claimOne(t))
	e.claimOne(t)
	other := e.withStore(e.replica)
	require.Equal(t, storage.QueueStats{}, e.storedStats(t), "not counted yet")
	require.GreaterOrEqual(t, e.count(t), 1)
	want, err := e.store.QueueStats(t.Context(), e.queue.ID)
	require.NoError(t, err)
	require.Equal(t, want, e.storedStats(t))
	require.Equal(t, want, other.storedStats(t))
	require.EqualValues(t, 3, want.Ready)
	require.EqualValues(t, 5, want.Live())
	sameTime(t, e.now, want.AsOf, "as of")

	// Neither replica refreshes the statistics again before CountInterval has elapsed.
	e.enqueueN(t, 2)
	e.requireUnchanged(t, func() {
		require.Zero(t, e.count(t))
		require.Zero(t, other.count(t))
	})
	e.advance(t, storage.CountInterval-e.tick)
	require.Zero(t, other.count(t))
	// After CountInterval, any replica may refresh the statistics.
	e.advance(t, time.Hour)
	require.GreaterOrEqual(t, other.count(t), 1)
	require.EqualValues(t, 6, e.storedStats(t).Ready)
	sameTime(t, e.now, e.storedStats(t).AsOf, "as of")
}

func countsOfOne(t *testing.T, e *env) {
	for n := int64(1); n < 4; n++ {
		e.enqueueOne(t)
		require.Equal(t, 1, e.count(t, e.queue.ID), "a named queue is counted even if no count is due")
		require.Equal(t, n, e.storedStats(t).Ready)
	}
	other := e.newQueue(t, settings())
	require.Equal(t, 1, e.count(t, other.ID))
	require.Zero(t, e.withQueue(other).storedStats(t).Live())
	require.False(t, e.withQueue(other).storedStats(t).AsOf.IsZero(), "an empty queue has counts too")
}

// countsOfMany checks the statistics of a queue with so many ready, completed and dead messages
// that a backend needs several queries to count each kind.
func countsOfMany(t *testing.T, e *env) {
	const n = 1100
	e.advance(t, time.Hour)
	for range 3 {
		e.enqueueN(t, 1000)
	}
	e.enqueueN(t, 300)
	for _, a := range []storage.Action{storage.ActionComplete, storage.ActionDeadLetter} {
		for left := n; left > 0; {
			got := e.claimN(t, min(left, 550))
			items := make([]storage.Settlement, len(got))
			for i, c := range got {
				items[i] = settlement(c, a)
			}
			for _, s := range e.settle(t, items...) {
				require.Equal(t, storage.ItemApplied, s.Status)
			}
			left -= len(got)
		}
	}
	require.Len(t, e.claimN(t, 50), 50)
	small := e.withQueue(e.newQueue(t, settings()))
	small.enqueueN(t, 3)
	require.GreaterOrEqual(t, e.count(t), 2)
	st := e.storedStats(t)
	require.Equal(t, [5]int64{n - 50, 50, n, n, n}, [5]int64{st.Ready, st.Leased, st.Completed, st.Dead, st.Live()})
	require.EqualValues(t, 3, small.storedStats(t).Ready)
}

func countsByOne(t *testing.T, e *env) {
	if e.settable() {
		e.advance(t, time.Hour)
	} else {
		// Each replica eventually gets a turn to refresh the statistics.
		eventually(t, "it is time to count", func() bool { return e.count(t) > 0 })
		eventually(t, "it is time to count again", func() bool {
			e.enqueueOne(t)
			return e.withStore(e.replica).count(t) > 0
		})
		return
	}
	e.enqueueN(t, 3)
	var mu sync.Mutex
	var wg sync.WaitGroup
	counted := 0
	for i := range 8 {
		s := []storage.Store{e.store, e.replica}[i%2]
		wg.Go(func() {
			res, err := s.Count(t.Context(), storage.CountParams{})
			mu.Lock()
			defer mu.Unlock()
			if err == nil && res.Counted > 0 {
				counted++
			}
		})
	}
	wg.Wait()
	require.Equal(t, 1, counted)
	require.EqualValues(t, 3, e.storedStats(t).Ready)
}

func countsExpired(t *testing.T, e *env) {
	e.enqueueOne(t, func(m *storage.NewMessage) { m.ExpireTime = e.now.Add(time.Minute) })
	e.enqueueOne(t)
	e.count(t, e.queue.ID)
	require.EqualValues(t, 2, e.storedStats(t).Ready)
	e.advance(t, time.Minute)
	e.count(t, e.queue.ID)
	require.EqualValues(t, 1, e.storedStats(t).Ready, "an expired message is not ready")
}

func countsUnknown(t *testing.T, e *env) {
	e.requireUnchanged(t, func() {
		require.Zero(t, e.count(t, 1<<30))
		_, err := e.store.StoredStats(t.Context(), 1<<30)
		require.ErrorIs(t, err, storage.ErrQueueNotFound)
	})
}
