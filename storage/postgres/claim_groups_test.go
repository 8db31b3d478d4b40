package postgres

import (
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

func TestClaimGroups(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var (
			groups     claimGroups
			wg         sync.WaitGroup
			statements = make(chan []int64, 10) // the queue ids of each statement
			finish     = make(chan struct{})
		)
		start := func(queueID int64, messages int) {
			c := &readyClaim{params: storage.ClaimParams{QueueID: queueID}, request: &claimRequest{callOf: make([]int32, messages)}}
			wg.Go(func() {
				err := groups.do(c, func(claims ...*readyClaim) error {
					var ids []int64
					for _, c := range claims {
						ids = append(ids, c.params.QueueID)
					}
					statements <- ids
					<-finish
					return storage.ErrUnavailable
				})
				if err != storage.ErrUnavailable { //nolint:errorlint // must be the same error
					t.Errorf("queue %d: got %v, want the statement's error", queueID, err)
				}
			})
			synctest.Wait()
		}
		began := time.Now()
		start(1, 1)
		require.Equal(t, []int64{1}, <-statements)
		start(2, 1)
		start(3, 1)
		start(2, 1)
		require.Equal(t, []int64{2}, <-statements, "a statement has each queue once")
		start(4, maxGroupMessages)
		require.Equal(t, []int64{4}, <-statements, "a claim that does not fit runs alone")
		require.Zero(t, time.Since(began), "none of these claims waited")
		require.Equal(t, []int64{2, 3}, <-statements)
		require.Equal(t, maxGroupWait, time.Since(began), "a slow statement delays the next group only briefly")
		close(finish)
		wg.Wait()

		began = time.Now()
		start(5, 1)
		require.Equal(t, []int64{5}, <-statements)
		require.Zero(t, time.Since(began))
	})
}

// Shared statements bypass the broker's gate, so slow ones must not be able to fill the pool.
func TestA15SlowClaimGroupsUseFewConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var (
			groups claimGroups
			wg     sync.WaitGroup
			finish = make(chan struct{})
			errs   = make(chan error, 10)
		)
		full := func(func() error) error { return storage.ErrUnavailable }
		for id := range int64(cap(errs)) {
			c := &readyClaim{params: storage.ClaimParams{QueueID: id, Gate: full}, request: &claimRequest{}}
			wg.Go(func() {
				errs <- groups.do(c, func(...*readyClaim) error {
					<-finish
					return nil
				})
			})
			<-time.After(3 * maxGroupWait)
		}
		<-time.After(time.Second)
		gated := len(errs)
		close(finish)
		wg.Wait()
		require.Equal(t, cap(errs)-2, gated)
		for range gated {
			require.ErrorIs(t, <-errs, storage.ErrUnavailable)
		}
	})
}
