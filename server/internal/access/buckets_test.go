package access

import (
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/auth"
)

func TestBuckets_WaitFollowsTheCurrentRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := &principalLimits{now: time.Now, byName: map[string]*usage{}}
		elapsed := func(rate float64, n int) float64 {
			began := time.Now()
			for range n {
				l.wait(t.Context(), &auth.Principal{Limits: auth.Limits{Rate: rate}}, streamRequestBudget)
			}
			return time.Since(began).Seconds()
		}
		require.InDelta(t, 2, elapsed(1, 3000), 0.01, "a burst of 1000, then 1000 per second")
		require.InDelta(t, 1, elapsed(200, 2000), 0.01, "the new rate applies without a new burst")
	})
}

func TestBuckets_IdlePrincipalsAreForgotten(t *testing.T) {
	now := time.Now()
	l := &principalLimits{defaults: auth.Limits{Rate: 1, Streams: 1}, now: func() time.Time { return now }, byName: map[string]*usage{}}
	streaming, throttled := &auth.Principal{Name: "streaming"}, &auth.Principal{Name: "throttled", Limits: auth.Limits{Rate: 1e-6}}
	require.Nil(t, l.acquire(streaming, StreamSlot))
	require.Nil(t, l.allow(throttled, CallBudget))
	for i := range 5 * minSweepSize {
		now = now.Add(time.Second)
		require.Nil(t, l.allow(&auth.Principal{Name: strconv.Itoa(i)}, CallBudget))
	}
	require.LessOrEqual(t, len(l.byName), minSweepSize)
	require.NotNil(t, l.acquire(streaming, StreamSlot))
	require.NotNil(t, l.allow(throttled, CallBudget))
}
