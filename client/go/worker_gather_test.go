package queuebox

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// The next claim waits briefly for the quick handlers of the previous one, but not for an older job.
func TestAwaitRoom_GathersOnlyExpectedSlots(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		r := newRun(NewWorker(c, WorkerConfig{}), WorkerConfig{Queue: "q", Concurrency: 4}, nil, nil)
		awaitRoom := func(expected int, gather time.Duration) int {
			count, _ := r.awaitRoom(t.Context(), expected, gather)
			return count
		}
		require.Equal(t, 4, awaitRoom(0, 0))

		f.put(4)
		for i, h := range claimN(t, c, 4) {
			j := r.newJob(t.Context(), h)
			time.AfterFunc(time.Duration(i+1)*time.Millisecond, func() { r.endJob(j) })
		}
		began := time.Now()
		require.Equal(t, 3, awaitRoom(3, maxGatherTime))
		require.Equal(t, 3*time.Millisecond, time.Since(began))
		require.Equal(t, 4, awaitRoom(5, maxGatherTime))
		require.Equal(t, 3*time.Millisecond+maxGatherTime, time.Since(began))
	})
}

// Rules: K7
func TestWorker_ShutdownWhileGatheringClaimsNothing(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		const claimTime = 2 * maxGatherTime
		f.onClaim = func(context.Context, int, *queueboxv1.ClaimRequest) (*queueboxv1.ClaimResponse, error) {
			time.Sleep(claimTime)
			return nil, nil
		}
		f.put(3)
		w := runWorker(t, c, WorkerConfig{Concurrency: 2}, func(_ context.Context, h *Handle) error {
			if h.Message().ID == "m2" {
				time.Sleep(time.Second)
			}
			return nil
		})
		time.Sleep(claimTime + maxGatherTime/2) // one slot is free, and waits for the other
		_, err := w.end()
		require.NoError(t, err)
		require.Equal(t, []int{2}, f.requested())
		require.Len(t, f.seen("complete"), 2)
	})
}
