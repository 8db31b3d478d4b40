package counts

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/internal/costcache"
	"github.com/queuebox/queuebox/storage"
)

// slowCounter reports a settable number of ready messages. Each count takes a fixed time.
type slowCounter struct {
	storage.Inspector

	took          time.Duration
	ready, counts atomic.Int64
}

func (s *slowCounter) QueueStats(context.Context, int64, storage.CountScope) (storage.QueueStats, error) {
	s.counts.Add(1)
	defer time.Sleep(s.took)
	return storage.QueueStats{Ready: s.ready.Load(), AsOf: time.Now()}, nil
}

// newCache returns a Cache for a database whose only queue has id 1.
func newCache(t *testing.T, store *slowCounter) *Cache {
	t.Helper()
	list := func(context.Context) ([]storage.Queue, error) { return []storage.Queue{{ID: 1}}, nil }
	return New(t.Context(), Config{Store: store, List: list, Now: time.Now})
}

func fits(t *testing.T, c *Cache, n, limit int64) bool {
	t.Helper()
	_, ok, err := c.Reserve(t.Context(), 1, n, limit)
	require.NoError(t, err)
	return ok
}

func TestL3StatisticsAreCachedByCost(t *testing.T) {
	for name, tt := range map[string]struct {
		rows            int64
		took, ttl, wait time.Duration
	}{
		"small queue":    {rows: 5, took: time.Millisecond, ttl: statsTTL, wait: time.Millisecond},
		"large queue":    {rows: 1e6, took: time.Second / 2, ttl: 10 * time.Second},
		"database stall": {took: time.Minute, ttl: 5 * time.Second, wait: costcache.Wait},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				store := &slowCounter{took: tt.took}
				store.ready.Store(tt.rows)
				c := newCache(t, store)
				asOf := func() time.Time {
					st, err := c.Stats(t.Context(), 1)
					require.NoError(t, err)
					return st.AsOf
				}
				first := asOf()
				time.Sleep(tt.ttl - 1)
				require.Equal(t, first, asOf())
				time.Sleep(time.Nanosecond)
				expired := time.Now()
				asOf()
				require.Equal(t, tt.wait, time.Since(expired), "time spent waiting for the refresh")
				time.Sleep(tt.took - tt.wait + 1)
				require.Equal(t, expired, asOf())

				time.Sleep(time.Hour)
				asked := time.Now()
				if tt.took < costcache.Wait {
					require.Equal(t, asked, asOf(), "an old count must not be returned")
				}
			})
		})
	}
}

func TestL3LocalChangesAreCountedOnce(t *testing.T) {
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

func TestL3SlowCountDoesNotDelayRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := &slowCounter{took: 20 * time.Second}
		store.ready.Store(1e7)
		c, began := newCache(t, store), time.Now()
		c.Prefetch(t.Context(), 1)
		for range 3 {
			require.True(t, fits(t, c, 1, 1e7))
		}
		require.Equal(t, costcache.Wait, time.Since(began))
		time.Sleep(store.took)
		require.False(t, fits(t, c, 1, 1e7), "the limit applies once the count is known")
		st, err := c.Stats(t.Context(), 1)
		require.NoError(t, err)
		require.Equal(t, began, st.AsOf, "the prefetched count is used")
	})
}

func TestL3OneCountServesEveryNarrowerScope(t *testing.T) {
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

func TestSurveyRecountsAQueueAfterOneSlowCount(t *testing.T) {
	now := time.Now()
	queues := slices.Repeat([]Queue{{tried: now.Add(-4 * time.Minute), cost: time.Millisecond}}, 10_001)
	queues[0].cost = costcache.MaxCost
	require.True(t, slices.ContainsFunc(due(queues, now), func(q Queue) bool { return q.cost == costcache.MaxCost }))
}
