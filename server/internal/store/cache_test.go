package store

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/internal/api"
)

func TestCache(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var loads atomic.Int64
		c := NewCache(time.Now, time.Minute, time.Hour, func(ctx context.Context, key string) (int64, error) {
			time.Sleep(time.Second)
			if key == "panic" {
				panic(key)
			}
			return loads.Add(1), ctx.Err()
		})
		get := func() int64 {
			v, err := c.Get(t.Context(), "k")
			require.NoError(t, err)
			return v
		}

		cancelled, cancel := context.WithCancel(t.Context())
		cancel()
		_, err := c.Get(cancelled, "k")
		require.ErrorIs(t, err, context.Canceled)
		require.EqualValues(t, 1, get(), "the cancelled caller's load is shared")
		c.Put("unused", 0)
		time.Sleep(time.Minute)
		require.EqualValues(t, 2, get(), "the entry expires")
		require.NotContains(t, c.entries, "unused", "expired entries are evicted")

		_, _ = c.Reload(cancelled, "k")
		synctest.Wait()
		c.Put("k", 0)
		time.Sleep(2 * time.Second)
		require.Zero(t, get(), "a slow load does not replace a more recent value")
		for range 2 {
			_, err = c.Get(t.Context(), "panic")
			require.Equal(t, api.ReasonInternal, api.AsError(err).Reason)
		}
	})
}
