package isolation

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// fill admits suspects until one is refused.
func fill(ctx context.Context, l *Limit) (places []*Place) {
	for {
		p, _ := l.Admit(ctx, 3, 5)
		if p == nil {
			return places
		}
		places = append(places, p)
	}
}

// Rules: K19
func TestIsSuspect(t *testing.T) {
	require.False(t, IsSuspect(2, ""))
	require.True(t, IsSuspect(3, ""))
	require.False(t, IsSuspect(3, "failed"))
}

// Rules: K19
func TestLimit_GrowsWithReturnsUntilAQuietMinute(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var l Limit
		round := func(returned bool) (admitted, warned int) {
			for _, p := range fill(t.Context(), &l) {
				admitted++
				if p.Warn {
					warned++
				}
				p.Leave(returned)
			}
			return admitted, warned
		}
		requireRound := func(returned bool, admitted, warned int) {
			t.Helper()
			a, w := round(returned)
			require.Equal(t, []int{admitted, warned}, []int{a, w})
		}

		for range 8 {
			requireRound(false, 1, 1) // a suspect that never started proves nothing
		}
		for range 8 {
			requireRound(true, 1, 1)
		}
		requireRound(false, 2, 1)
		requireRound(false, 2, 0)

		running, _ := l.Admit(t.Context(), 3, 5)
		time.Sleep(2 * time.Minute)
		requireRound(false, 1, 1) // the other of two places
		running.Leave(false)
		time.Sleep(time.Minute - time.Second)
		requireRound(false, 2, 1)
		time.Sleep(time.Minute)
		requireRound(false, 1, 1)
	})
}

// Rules: K19
func TestLimit_DelayFollowsTheOldestSuspect(t *testing.T) {
	for age, spread := range map[time.Duration]time.Duration{0: 5 * time.Second, 20 * time.Second: 20 * time.Second, 4 * time.Minute: time.Minute} {
		synctest.Test(t, func(t *testing.T) {
			var l Limit
			fill(t.Context(), &l)
			time.Sleep(age)

			delays := make([]time.Duration, 1000)
			for i := range delays {
				_, delays[i] = l.Admit(t.Context(), 3, 5)
			}
			require.GreaterOrEqual(t, slices.Min(delays), time.Second)
			require.Less(t, slices.Min(delays), time.Second+spread/10)
			require.Greater(t, slices.Max(delays), spread*9/10)
			require.LessOrEqual(t, slices.Max(delays), spread)
		})
	}
}

// Rules: K19
func TestLimit_SignalOrFiveMinutesFreeAPlace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var l Limit
		signal, raise := context.WithCancel(t.Context())
		require.Len(t, fill(signal, &l), 1)
		raise()
		require.Len(t, fill(t.Context(), &l), 1)

		time.Sleep(5*time.Minute - time.Second)
		require.Empty(t, fill(t.Context(), &l))
		time.Sleep(time.Second)
		require.Len(t, fill(t.Context(), &l), 1)
	})
}

// Rules: K19
func TestLimit_LongSuspectKeepsItsPlaceAfterTheThirdAttemptAndOnItsLast(t *testing.T) {
	for _, c := range []struct {
		attempt, maxAttempts int32
		keeps                bool
	}{
		{3, 4, false},
		{3, 0, false},
		{3, 3, true},
		{4, 4, true},
		{4, 5, true},
		{20, 20, true},
		{4, 0, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			var l Limit
			signal, raise := context.WithCancel(t.Context())
			l.Admit(signal, c.attempt, c.maxAttempts)

			time.Sleep(24 * time.Hour)
			require.Equal(t, c.keeps, l.Occupied(), "%+v", c)
			require.Equal(t, c.keeps, len(fill(signal, &l)) == 0, "%+v", c)

			raise()
			require.Len(t, fill(t.Context(), &l), 1, "%+v", c)
		})
	}
}
