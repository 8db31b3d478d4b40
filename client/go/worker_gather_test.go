//go:build go1.26

package queuebox

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// The next claim waits briefly for the quick handlers of the previous one, but not for an older job.
func TestAcquireSlots_GathersOnlyExpectedSlots(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := &run{slots: make(chan struct{}, 4)}
		require.Equal(t, 4, r.acquireSlots(t.Context(), 0, 0))
		go func() {
			for range 4 {
				time.Sleep(time.Millisecond)
				<-r.slots
			}
		}()
		began := time.Now()
		require.Equal(t, 3, r.acquireSlots(t.Context(), 3, maxGatherTime))
		require.Equal(t, 3*time.Millisecond, time.Since(began))
		require.Equal(t, 1, r.acquireSlots(t.Context(), 3, maxGatherTime))
		require.Equal(t, 4*time.Millisecond+maxGatherTime, time.Since(began))
	})
}
