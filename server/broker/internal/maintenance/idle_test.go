package maintenance

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/internal/intercept"
	"github.com/queuebox/queuebox/storage"
)

// twoPageSweep needs two Sweep calls to cover its messages.
type twoPageSweep struct{ storage.Store }

func (s twoPageSweep) Sweep(ctx context.Context, p storage.SweepParams) (storage.SweepResult, error) {
	res, err := s.Store.Sweep(ctx, p)
	res.Next.Position = 1 - p.After.Position
	return res, err
}

func TestD18IdleReplicaPollsOncePerInterval(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var (
			mu        sync.Mutex
			calls     = map[string]int{}
			listening atomic.Bool
			wg        sync.WaitGroup
		)
		idle := NewIdleStore(twoPageSweep{intercept.Wrap(nil, func(ctx context.Context, method string, _ func() error) error {
			mu.Lock()
			calls[method]++
			mu.Unlock()
			if method == "Listen" {
				listening.Store(true)
				<-ctx.Done()
			}
			return nil
		})}, time.Hour, time.Now)
		// callsDuring advances the clock and returns the storage calls since its previous use.
		callsDuring := func(d time.Duration) (seen map[string]int) {
			for range d / time.Second {
				time.Sleep(time.Second)
				require.NoError(t, idle.Ready(t.Context()))
			}
			mu.Lock()
			defer mu.Unlock()
			seen, calls = calls, map[string]int{}
			return seen
		}
		r := newRunner(idle, &recordingWaker{}, 0)
		r.cfg.Idle = idle
		t.Cleanup(wg.Wait)
		wg.Go(func() { r.Run(t.Context()) })
		wg.Go(func() { _ = idle.Listen(t.Context(), nil, listening.Store) })

		callsDuring(time.Minute)
		require.False(t, listening.Load())
		require.Empty(t, callsDuring(59*time.Minute))
		require.Subset(t, callsDuring(time.Minute), map[string]int{"Ready": 1, "Sweep": 2, "Retain": 1, "Ingest": 1, "Finish": 1})
		require.Empty(t, callsDuring(30*time.Minute))

		idle.Called("Claim")
		synctest.Wait()
		require.Subset(t, callsDuring(0), map[string]int{"Ingest": 1, "Finish": 1, "Listen": 1})
		require.Subset(t, callsDuring(10*time.Second), map[string]int{"Ready": 10, "Ingest": 11})
	})
}
