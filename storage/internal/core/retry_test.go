package core

import (
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// Rules: D8
func TestRetry_RunTxAttempts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for failure, want := range map[Failure]int{Final: 1, Interrupted: 2, Conflict: 5} {
			attempts := 0
			err := RunTx(t.Context(), func(rerun bool) error {
				require.Equal(t, attempts > 0, rerun)
				attempts++
				return io.EOF
			}, func(error) Failure { return failure })
			require.ErrorIs(t, err, io.EOF)
			require.Equal(t, want, attempts)
		}
	})
}

// Rules: E6
func TestRetry_LockedStopsAtItsTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for range 500 {
			start, attempts, last := time.Now(), 0, time.Hour
			err := RetryLocked(t.Context(), LockTimeout, func(left time.Duration) error {
				require.Less(t, left, last)
				require.Positive(t, left, "a zero LockWait would select the full lock timeout")
				last = left
				attempts++
				return storage.ErrLocked
			})
			require.ErrorIs(t, err, storage.ErrLocked)
			require.Greater(t, attempts, 10)
			require.LessOrEqual(t, time.Since(start), LockTimeout)
		}
	})
}

// Rules: E6
func TestRetry_LockedStopsAtAnyOtherResult(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, results := range [][]error{{storage.ErrLocked, storage.ErrLocked, nil}, {storage.ErrUnavailable}} {
			attempts := 0
			err := RetryLocked(t.Context(), LockTimeout, func(time.Duration) error {
				attempts++
				return results[attempts-1]
			})
			require.Equal(t, results[len(results)-1], err)
			require.Len(t, results, attempts)
		}
	})
}
