package counts

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// slowCounter reports a settable number of ready messages. Each count takes a fixed time.
type slowCounter struct {
	storage.Inspector

	took          time.Duration
	margin        int64
	ready, counts atomic.Int64
}

func (s *slowCounter) QueueStats(context.Context, int64, storage.CountOptions) (storage.QueueStats, error) {
	s.counts.Add(1)
	defer time.Sleep(s.took)
	return storage.QueueStats{Ready: s.ready.Load(), Margin: s.margin, AsOf: time.Now()}, nil
}

// newCache returns a Cache for a database whose only queue has id 1.
func newCache(t *testing.T, store *slowCounter) *Cache {
	t.Helper()
	list := func(context.Context) ([]storage.Queue, error) { return []storage.Queue{{ID: 1, Name: "q"}}, nil }
	return New(t.Context(), Config{Store: store, List: list, Now: time.Now})
}

func fits(t *testing.T, c *Cache, n, limit int64) bool {
	t.Helper()
	_, ok, err := c.Reserve(t.Context(), 1, n, limit)
	require.NoError(t, err)
	return ok
}

func TestCounts_FirstLookShowsAFlood(t *testing.T) {
	views := map[string]func(*testing.T, *Cache) int64{
		"statistics": func(t *testing.T, c *Cache) int64 {
			st, err := c.Stats(t.Context(), 1)
			require.NoError(t, err)
			return st.Ready
		},
		"limit": func(t *testing.T, c *Cache) int64 {
			size, err := c.Size(t.Context(), 1)
			require.NoError(t, err)
			return size
		},
		"scrape": func(t *testing.T, c *Cache) int64 {
			queues, _ := c.Scrape()
			require.Len(t, queues, 1)
			return queues[0].Stats.Ready
		},
		"console": func(t *testing.T, c *Cache) int64 {
			st, err := c.Recount(t.Context(), storage.Queue{ID: 1})
			require.NoError(t, err)
			return st.Ready
		},
	}
	for name, view := range views {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				store := &slowCounter{took: 1500 * time.Millisecond}
				c := newCache(t, store)
				for _, ready := range []int64{84_000, 10_000_000} {
					store.ready.Store(ready)
					require.Equal(t, ready, view(t, c))
					time.Sleep(15 * time.Second)
				}
			})
		})
	}
}

func TestCounts_ConcurrentCallsShareACount(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := &slowCounter{took: time.Millisecond}
		c := newCache(t, store)
		for range 10 {
			go func() { _, _ = c.Stats(t.Context(), 1) }()
		}
		time.Sleep(statsTTL)
		_, err := c.Stats(t.Context(), 1)
		require.NoError(t, err)
		require.EqualValues(t, 1, store.counts.Load())
	})
}

// Rules: L3
func TestCounts_LocalChangesAreCountedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := &slowCounter{}
		store.ready.Store(10)
		c := newCache(t, store)
		require.False(t, fits(t, c, 1, 10))
		store.ready.Store(7)
		c.Resize(1, -3)
		require.True(t, fits(t, c, 1, 10), "finished messages make room before the next count")
		time.Sleep(sizeTTL)
		require.False(t, fits(t, c, 3, 10))
		require.True(t, fits(t, c, 2, 10))
	})
}

// Rules: L3
func TestCounts_LimitsUseTheLowEndOfAnEstimate(t *testing.T) {
	store := &slowCounter{margin: 100_000}
	store.ready.Store(1_050_000)
	c := newCache(t, store)
	all := Patterns("").With("*")
	for limit, want := range map[int64]bool{1_000_000: true, 900_000: false} {
		require.Equal(t, want, fits(t, c, 1, limit), "max_messages %d", limit)
		_, ok, err := c.ReserveTotal(t.Context(), all, 1, limit)
		require.NoError(t, err)
		require.Equal(t, want, ok, "a quota of %d", limit)
	}
}

// Rules: L3
func TestCounts_OneCountServesEveryView(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := &slowCounter{}
		c := newCache(t, store)
		require.True(t, fits(t, c, 4, 10))
		c.Release(1, 4, 4)
		store.ready.Store(4)
		c.Scrape()

		time.Sleep(sizeTTL)
		store.ready.Store(6) // another replica has enqueued
		before := store.counts.Load()
		_, err := c.Stats(t.Context(), 1)
		require.NoError(t, err)
		time.Sleep(sizeTTL - 1)
		size, err := c.Size(t.Context(), 1)
		require.NoError(t, err)
		require.Equal(t, [3]int64{6, 6, 1}, [3]int64{size, c.Last(1).Ready, store.counts.Load() - before})

		store.ready.Store(9)
		time.Sleep(time.Nanosecond)
		require.False(t, fits(t, c, 2, 10), "a shared count expires like any other")
	})
}

// Rules: L3
func TestCounts_EnqueuesThatFitDoNotWaitForALargeCount(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const limit = 2_000_000
		store := &slowCounter{took: 500 * time.Millisecond}
		store.ready.Store(1_000_000)
		c := newCache(t, store)
		require.True(t, fits(t, c, 0, limit))
		began := time.Now()
		for range 100 {
			time.Sleep(time.Second)
			require.True(t, fits(t, c, 0, limit))
		}
		require.Equal(t, 100*time.Second, time.Since(began))
		require.InDelta(t, 10, store.counts.Load(), 1, "counting takes 5% of the time")

		store.ready.Store(limit + 1) // another replica has enqueued
		time.Sleep(20 * time.Second)
		require.False(t, fits(t, c, 1, limit))
		store.ready.Store(limit - 1)
		time.Sleep(sizeTTL)
		require.True(t, fits(t, c, 1, limit), "an old count refuses nothing")
	})
}

// Rules: L3
func TestCounts_EnqueuesThatFitOutlastAStalledCount(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := &slowCounter{}
		c := newCache(t, store)
		require.True(t, fits(t, c, 1, 10))
		store.took = Timeout
		time.Sleep(sizeTTL)
		began := time.Now()
		require.True(t, fits(t, c, 1, 10))
		require.Equal(t, time.Second, time.Since(began))
		time.Sleep(Timeout)
	})
}

func TestCounts_EnqueuesDoNotWaitForALargeCount(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := &slowCounter{took: 100 * time.Millisecond}
		store.ready.Store(1_000_000)
		c := newCache(t, store)
		waited := func() time.Duration {
			began := time.Now()
			_, _, err := c.ReserveTotal(t.Context(), Patterns("").With("*"), 1, 2_000_000)
			require.NoError(t, err)
			return time.Since(began)
		}
		require.Equal(t, store.took, waited())
		time.Sleep(sizeTTL)
		require.Zero(t, waited())
		time.Sleep(store.took)
	})
}

// manyQueues is a database of 1,000 queues, each of which takes 10 ms to count. Only the one with id
// 1 can have messages.
type manyQueues struct {
	storage.Inspector

	ready, counts atomic.Int64
}

func (s *manyQueues) QueueStats(_ context.Context, id int64, _ storage.CountOptions) (storage.QueueStats, error) {
	s.counts.Add(1)
	time.Sleep(10 * time.Millisecond)
	st := storage.QueueStats{AsOf: time.Now()}
	if id == 1 {
		st.Ready = s.ready.Load()
	}
	return st, nil
}

func (s *manyQueues) newCache(t *testing.T) *Cache {
	t.Helper()
	all := make([]storage.Queue, 1000)
	for i := range all {
		all[i] = storage.Queue{ID: int64(i + 1), Name: "q"}
	}
	list := func(context.Context) ([]storage.Queue, error) { return all, nil }
	return New(t.Context(), Config{Store: s, List: list, Now: time.Now})
}

func TestCounts_OldTotalRefusesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := &manyQueues{}
		store.ready.Store(100)
		c := store.newCache(t)
		fits := func() bool {
			_, ok, err := c.ReserveTotal(t.Context(), Patterns("").With("*"), 1, 100)
			require.NoError(t, err)
			return ok
		}
		require.False(t, fits())
		store.ready.Store(0) // another replica has drained the queue
		time.Sleep(sizeTTL)
		before := store.counts.Load()
		require.True(t, fits())
		require.Equal(t, before+1, store.counts.Load())
	})
}
