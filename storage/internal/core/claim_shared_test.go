package core

import (
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

func TestSharedClaims(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var (
			shared     SharedClaims[int64]
			wg         sync.WaitGroup
			statements = make(chan []int64, 10) // the queue ids of each statement
			finish     = make(chan struct{})
		)
		start := func(queueID int64, messages int) {
			wg.Go(func() {
				err := shared.Do(storage.ClaimParams{QueueID: queueID}, messages, queueID, func(ids ...int64) error {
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
		start(4, maxSharedMessages)
		require.Equal(t, []int64{4}, <-statements, "a claim that does not fit runs alone")
		require.Zero(t, time.Since(began), "none of these claims waited")
		require.Equal(t, []int64{2, 3}, <-statements)
		require.Equal(t, maxShareWait, time.Since(began), "a slow statement delays the next one only briefly")
		close(finish)
		wg.Wait()

		began = time.Now()
		start(5, 1)
		require.Equal(t, []int64{5}, <-statements)
		require.Zero(t, time.Since(began))
	})
}

// Shared statements bypass the broker's gate, so slow ones must not be able to fill the pool.
func TestClaimShared_SlowSharedClaimsUseFewConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var (
			shared SharedClaims[int64]
			wg     sync.WaitGroup
			finish = make(chan struct{})
			errs   = make(chan error, 10)
		)
		full := func(func() error) error { return storage.ErrUnavailable }
		for id := range int64(cap(errs)) {
			wg.Go(func() {
				errs <- shared.Do(storage.ClaimParams{QueueID: id, Gate: full}, 0, id, func(...int64) error {
					<-finish
					return nil
				})
			})
			<-time.After(3 * maxShareWait)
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
