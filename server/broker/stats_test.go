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

func (s *slowCounter) CountLive(ctx context.Context, id int64) (int64, error) {
	st, err := s.QueueStats(ctx, id)
	return st.Live(), err
}

func TestL3StatisticsAreCachedByCost(t *testing.T) {
	for name, tt := range map[string]struct {
		rows            int64
		took, ttl, wait time.Duration
	}{
		"small queue":    {rows: 5, took: time.Millisecond, ttl: statsTTL, wait: time.Millisecond},
		"large queue":    {rows: 1e6, took: time.Second, ttl: 20 * time.Second},
		"database stall": {took: time.Minute, ttl: 5 * time.Second, wait: time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				store := &slowCounter{took: tt.took}
				store.ready.Store(tt.rows)
				c := newStatsCache(store, time.Now)
				asOf := func() time.Time {
					st, err := c.get(t.Context(), 1)
					require.NoError(t, err)
					return st.AsOf
				}
				first := asOf()
				time.Sleep(tt.ttl - 1)
				require.Equal(t, first, asOf())
				time.Sleep(1)
				expired := time.Now()
				asOf()
				require.Equal(t, tt.wait, time.Since(expired), "time spent waiting for the refresh")
				time.Sleep(tt.took - tt.wait + 1)
				require.Equal(t, expired, asOf())

				time.Sleep(time.Hour)
				asked := time.Now()
				require.Equal(t, asked, asOf(), "an old count must not be returned")
			})
		})
	}
}

func TestL3LocalChangesAreCountedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := &slowCounter{}
		store.ready.Store(10)
		c := newCapacity(store, time.Now)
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
