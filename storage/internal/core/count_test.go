package core

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// simulateCount runs CountAll with simulated statements of the given durations and returns the
// pause before the next count. The grants argument is the number of times that acquiring or
// renewing the lease succeeds.
func simulateCount(ctx context.Context, grants int, statements ...time.Duration) (pause time.Duration, err error) {
	_, err = CountAll(ctx, func(context.Context, [16]byte) (bool, error) {
		grants--
		return grants >= 0, nil
	}, func(_ context.Context, checkpoint func() error) (int, error) {
		for _, d := range statements {
			if err := checkpoint(); err != nil {
				return 0, err
			}
			time.Sleep(d)
		}
		return 1, nil
	}, func(_ context.Context, _ [16]byte, d time.Duration) error {
		pause = d
		return nil
	})
	return pause, err
}

func TestL3CountPauseFollowsCostButIgnoresStalls(t *testing.T) {
	const ms = time.Millisecond
	synctest.Test(t, func(t *testing.T) {
		pause := func(statements ...time.Duration) time.Duration {
			d, err := simulateCount(t.Context(), 2, statements...)
			require.NoError(t, err)
			return d
		}
		require.Equal(t, storage.CountInterval, pause(ms))
		require.Equal(t, storage.CountPauseFactor*600*ms, pause(200*ms, 200*ms, 200*ms))
		require.LessOrEqual(t, pause(ms, 9*time.Second, ms), 6*time.Second)
	})
}

func TestCountStopsWhenItsLeaseIsLost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pause, err := simulateCount(t.Context(), 1, countRenewal, time.Millisecond)
		require.ErrorIs(t, err, storage.ErrUnavailable)
		require.Zero(t, pause, "must not release another replica's lease")
	})
}
