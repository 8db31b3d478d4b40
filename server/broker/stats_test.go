package broker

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

	took  time.Duration
	ready atomic.Int64
}

func (s *slowCounter) QueueStats(context.Context, int64) (storage.QueueStats, error) {
	defer time.Sleep(s.took)
	return storage.QueueStats{Ready: s.ready.Load(), AsOf: time.Now()}, nil
}

func (s *slowCounter) LiveStats(ctx context.Context, id int64, _ bool) (storage.QueueStats, error) {
	return s.QueueStats(ctx, id)
}

func TestL3StatisticsAreCachedByCost(t *testing.T) {
	for name, tt := range map[string]struct {
		rows            int64
		took, ttl, wait time.Duration
	}{
		"small queue":    {rows: 5, took: time.Millisecond, ttl: statsTTL, wait: time.Millisecond},
		"large queue":    {rows: 1e6, took: time.Second / 2, ttl: 10 * time.Second},
		"database stall": {took: time.Minute, ttl: 5 * time.Second, wait: countWait},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				store := &slowCounter{took: tt.took}
				store.ready.Store(tt.rows)
				c := newStatsCache(&env{now: time.Now, life: t.Context()}, store)
				asOf := func() time.Time {
					st, err := c.get(t.Context(), 1)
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
				if tt.took < countWait {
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
		c := newCapacity(&env{now: time.Now, life: t.Context()}, store)
		q := storage.Queue{ID: 1, QueueSettings: storage.QueueSettings{MaxMessages: 10}}
		require.Error(t, c.reserveIn(t.Context(), q, 1))
		store.ready.Store(7)
		c.finished(q.ID, 3)
		require.NoError(t, c.reserveIn(t.Context(), q, 1), "finished messages make room before the next count")
		time.Sleep(depthTTL)
		require.Error(t, c.reserveIn(t.Context(), q, 3))
		require.NoError(t, c.reserveIn(t.Context(), q, 2))
	})
}

func TestL3SlowCountDoesNotDelayRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store, e := &slowCounter{took: 20 * time.Second}, &env{now: time.Now, life: t.Context()}
		store.ready.Store(1e7)
		room, stats, began := newCapacity(e, store), newStatsCache(e, store), time.Now()
		q := storage.Queue{ID: 1, QueueSettings: storage.QueueSettings{MaxMessages: 1e7}}
		stats.prefetch(t.Context(), q.ID)
		for range 3 {
			require.NoError(t, room.reserveIn(t.Context(), q, 1))
		}
		require.Equal(t, countWait, time.Since(began))
		time.Sleep(store.took)
		require.Error(t, room.reserveIn(t.Context(), q, 1), "the limit applies once the count is known")
		st, err := stats.get(t.Context(), q.ID)
		require.NoError(t, err)
		require.Equal(t, began, st.AsOf, "the prefetched count is used")
	})
}
