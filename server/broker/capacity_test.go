package broker

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

func TestL3DepthChangesSinceStatistics(t *testing.T) {
	at := time.Unix(1_900_000_000, 0)
	x := &depth{}
	for i := range 10 {
		x.add(at.Add(time.Duration(i)*time.Second), 2)
	}
	x.add(at.Add(9*time.Second+time.Millisecond), -1)
	require.EqualValues(t, 19, x.since(at.Add(-time.Second)))
	require.EqualValues(t, 9, x.since(at.Add(4*time.Second)))
	require.Len(t, x.deltas, 5)
	require.Zero(t, x.since(at.Add(time.Minute)))
	require.Empty(t, x.deltas)
	for i := range 2 * maxDeltas {
		x.add(at.Add(time.Duration(i)*time.Second), 1)
	}
	require.Len(t, x.deltas, maxDeltas, "bounded")
	require.EqualValues(t, 7, storage.QueueStats{Ready: 1, Delayed: 1, Blocked: 1, Leased: 2, LeaseExpired: 2, Completed: 9, Dead: 9}.Live())
}
