package retry

import (
	"context"
	"iter"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// delays returns the milliseconds that passed before each attempt.
func delays(attempts iter.Seq[int]) (out []int64) {
	last := time.Now()
	for range attempts {
		out, last = append(out, time.Since(last).Milliseconds()), time.Now()
	}
	return out
}

func TestRetry_DelayDoublesUpToMaxDelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := Policy{Delay: time.Millisecond, MaxDelay: 5 * time.Millisecond, MaxRetries: 4}
		require.Equal(t, []int64{0, 1, 2, 4, 5}, delays(p.Attempts(t.Context())))
		p.MaxDelay = 0
		require.Equal(t, []int64{1, 1, 1, 1}, delays(p.Retries(t.Context())))
	})
}

func TestRetry_JitterSpansItsRange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		got := delays(Policy{Delay: time.Second, JitterPercent: 50, MaxRetries: 1000}.Retries(t.Context()))
		require.InDelta(t, 550, slices.Min(got), 50)
		require.InDelta(t, 1450, slices.Max(got), 50)
	})
}

func TestRetry_ContextStopsRetriesButNotTheFirstAttempt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 2500*time.Millisecond)
		defer cancel()
		p, start := Policy{Delay: time.Second}, time.Now()
		require.Equal(t, []int{0, 1, 2}, slices.Collect(p.Attempts(ctx)))
		require.Equal(t, 2500*time.Millisecond, time.Since(start))
		require.Equal(t, []int{0}, slices.Collect(p.Attempts(ctx)))
	})
}
