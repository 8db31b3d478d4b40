package queuebox

import (
	"context"
	"errors"
	"strconv"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// putSuspects makes n messages claimable on their third attempt.
func (f *fake) putSuspects(n int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for range n {
		f.serial++
		f.offer("suspect" + strconv.Itoa(f.serial))
		f.ready[len(f.ready)-1].Message.Attempt = 3
	}
}

// Rules: K19
func TestIsolation_LongSuspectRunsAloneOnItsLastAttempt(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.putSuspects(1)
		f.ready[0].Message.MaxAttempts = 3
		var started atomic.Int32
		w := runWorker(t, c, WorkerConfig{Concurrency: 2}, func(context.Context, *Handle) error {
			started.Add(1)
			time.Sleep(7 * time.Minute)
			return nil
		})

		time.Sleep(6 * time.Minute)
		f.putSuspects(1)
		time.Sleep(2 * time.Minute)
		require.EqualValues(t, 1, started.Load())
		require.Len(t, f.seen("release"), 1)
		_, err := w.end()
		require.NoError(t, err)
	})
}

// Rules: K19
func TestIsolation_SuspectStartsAfterTheReleasesOfItsClaim(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.onSettle = func(context.Context, int, string) (bool, error) {
			time.Sleep(100 * time.Millisecond)
			return true, nil
		}
		f.putSuspects(3)
		f.put(1)
		started := make(chan string, 4)
		w := runWorker(t, c, WorkerConfig{Concurrency: 4}, func(_ context.Context, h *Handle) error {
			started <- h.Message().ID
			time.Sleep(10 * time.Second)
			return nil
		})

		time.Sleep(99 * time.Millisecond)
		require.Len(t, started, 1)
		require.Equal(t, "m4", <-started, "an ordinary message does not wait")
		time.Sleep(time.Second)
		require.Len(t, started, 1)
		require.Equal(t, "suspect1", <-started)

		releases := f.seen("release")
		require.Len(t, releases, 2)
		for _, release := range releases {
			require.GreaterOrEqual(t, release.req.(*queueboxv1.ReleaseRequest).GetDelayMs(), int64(1000))
		}
		_, err := w.end()
		require.NoError(t, err)
	})
}

// Rules: K19
func TestIsolation_RejectedReleaseDoesNotHoldTheSuspect(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.onSettle = func(_ context.Context, _ int, method string) (bool, error) {
			if method == "release" {
				return false, failure(t, codes.InvalidArgument, ReasonInvalidArgument, nil)
			}
			return true, nil
		}
		f.putSuspects(2)
		w := runWorker(t, c, WorkerConfig{Concurrency: 2}, func(context.Context, *Handle) error { return nil })

		time.Sleep(time.Second)
		require.Len(t, f.seen("complete"), 1)
		_, err := w.end()
		require.NoError(t, err)
	})
}

// Rules: K7, K19
func TestIsolation_StopReleasesAWaitingSuspectAndFreesItsPlace(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.onSettle = func(ctx context.Context, n int, method string) (bool, error) {
			if method == "release" && n == 0 {
				<-ctx.Done()
				return false, ctx.Err()
			}
			return true, nil
		}
		var runs atomic.Int32
		handler := func(context.Context, *Handle) error {
			runs.Add(1)
			return nil
		}
		f.putSuspects(2)
		w := runWorker(t, c, WorkerConfig{Concurrency: 2, StopTimeout: 5 * time.Second}, handler)
		time.Sleep(time.Second)

		took, _ := w.end()
		require.LessOrEqual(t, took, 5*time.Second)
		require.Zero(t, runs.Load())
		require.Len(t, f.seen("release"), 2)

		f.putSuspects(1)
		w = runWorker(t, c, WorkerConfig{}, handler)
		synctest.Wait()
		require.EqualValues(t, 1, runs.Load())
		_, err := w.end()
		require.NoError(t, err)
	})
}

// Rules: K10, K19
func TestIsolation_HungSuspectGivesWayAtItsTimeout(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		hung := make(chan struct{})
		f.putSuspects(1)
		w := runWorker(t, c, WorkerConfig{Concurrency: 2, HandlerTimeout: 10 * time.Second}, func(_ context.Context, h *Handle) error {
			if h.Message().ID == "suspect1" {
				<-hung
			}
			return nil
		})
		time.Sleep(11 * time.Second)

		f.putSuspects(1)
		time.Sleep(time.Second)
		require.Len(t, f.seen("complete"), 1)
		close(hung)
		_, err := w.end()
		require.NoError(t, err)
	})
}

// Rules: K19
func TestHandle_FailureAlwaysHasAnErrorText(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.put(3)
		handles := claimN(t, c, 3)
		_, nilErr := handles[0].Retry(t.Context(), nil)
		_, nulErr := handles[1].Retry(t.Context(), errors.New("\x00"))
		_, deadErr := handles[2].DeadLetter(t.Context(), "code", nil)
		require.NoError(t, errors.Join(nilErr, nulErr, deadErr))

		require.Len(t, f.settlements(), 3)
		for _, settlement := range f.settlements() {
			require.NotEmpty(t, settlement.req.(interface{ GetError() string }).GetError())
		}
	})
}
