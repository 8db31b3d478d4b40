package storage

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestL3CountPauseIgnoresStalls(t *testing.T) {
	now := time.Date(2031, 1, 1, 0, 0, 0, 0, time.UTC)
	pause := func(laps ...time.Duration) time.Duration {
		var c CountCost
		at := now
		c.Lap(at)
		for _, d := range laps {
			at = at.Add(d)
			c.Lap(at)
		}
		return c.Pause()
	}
	require.Equal(t, CountInterval, pause(time.Millisecond))
	require.Equal(t, CountPauseFactor*600*time.Millisecond, pause(200*time.Millisecond, 200*time.Millisecond, 200*time.Millisecond))
	require.LessOrEqual(t, pause(time.Millisecond, 9*time.Second, time.Millisecond), 6*time.Second, "a stall must not extend the pause")
}
