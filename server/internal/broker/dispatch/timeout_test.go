package dispatch

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// Claim calls with a byte limit each need their own statement, and the statements run in sequence.
// Even if every statement hangs, no call may wait for more than two statement timeouts.
//
// Rules: D3
func TestTimeout_HungDatabaseDoesNotStarveWaiters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake()
		f.slow, f.fail = 10*time.Second, storage.ErrUnavailable
		d := start(t, f)
		var calls []<-chan call
		for i := range 30 {
			r := request(0)
			if i%3 > 0 {
				r.MaxPayloadBytes = 100
			}
			calls = append(calls, begin(t.Context(), d, r))
			time.Sleep(400 * time.Millisecond)
		}
		for _, ch := range calls {
			c := <-ch
			require.ErrorIs(t, c.err, storage.ErrUnavailable)
			require.LessOrEqual(t, c.took, 2*10*time.Second+2*maxBackoff)
		}
		// The database recovers.
		f.mu.Lock()
		f.slow, f.fail = 0, nil
		f.mu.Unlock()
		f.add(0)
		c := <-begin(t.Context(), d, request(0))
		position(t, c)
		require.LessOrEqual(t, c.took, maxBackoff)
	})
}

// A queue lookup that times out must not be reported as the caller's deadline expiring.
//
// Rules: D3
func TestTimeout_LookupTimeoutIsUnavailable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := start(t, newFake(), func(c *Config) {
			c.Resolve = func(ctx context.Context, _ string) (storage.Queue, bool, error) {
				<-ctx.Done()
				return storage.Queue{}, false, context.Cause(ctx)
			}
		})
		r := request(time.Second)
		r.Queue = storage.Queue{}
		c := <-begin(t.Context(), d, r)
		require.ErrorIs(t, c.err, storage.ErrUnavailable)
	})
}
