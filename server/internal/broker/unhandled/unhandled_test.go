package unhandled

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// Rules: S19
func TestUnhandled_ManyUnhandledMessagesWaitLonger(t *testing.T) {
	p := NewPlanner(nil)
	now := time.Unix(1e9, 0)
	release := func(queueID int64, n int) (last time.Duration) {
		m := storage.Message{Ref: storage.Ref{QueueID: queueID}, ClaimTime: now}
		for range n {
			last = p.delay(&m, 30*time.Minute)
		}
		return last
	}
	require.InDelta(t, 54, release(1, 12_000).Seconds(), 6)
	require.InDelta(t, 450, release(1, 88_000).Seconds(), 50)
	require.InDelta(t, 540, release(1, 100_000).Seconds(), 60)
	require.InDelta(t, 54, release(2, 1).Seconds(), 6, "another queue is not affected")

	now = now.Add(10 * time.Minute)
	require.InDelta(t, 54, release(1, 1).Seconds(), 6, "the others have been handled")

	now = now.Add(time.Minute)
	release(3, 1)
	require.Len(t, p.paced, 1)
}
