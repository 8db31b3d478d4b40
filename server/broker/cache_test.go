package broker

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestCache(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var loads atomic.Int64
		c := newCache(time.Now, time.Minute, time.Hour, func(ctx context.Context, key string) (int64, error) {
			time.Sleep(time.Second)
			if key == "panic" {
				panic(key)
			}
			return loads.Add(1), ctx.Err()
		})
		c.newer = func(a, b int64) bool { return a > b }
		get := func() int64 {
			v, err := c.get(t.Context(), "k")
			require.NoError(t, err)
			return v
		}

		cancelled, cancel := context.WithCancel(t.Context())
		cancel()
		_, err := c.get(cancelled, "k")
		require.ErrorIs(t, err, context.Canceled)
		require.EqualValues(t, 1, get(), "the cancelled caller's load is shared")
		c.put("k", 0)
		require.EqualValues(t, 1, get(), "an older value does not replace the cached one")
		time.Sleep(time.Minute)
		require.EqualValues(t, 2, get(), "the entry expires")
		for range 2 {
			_, err = c.get(t.Context(), "panic")
			_ = requireReason(t, err, ReasonInternal)
		}
	})
}
