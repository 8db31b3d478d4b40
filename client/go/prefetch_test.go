package queuebox

import (
	"context"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// pacedJobs is a handler that takes a millisecond, except for one message. It records the starts.
type pacedJobs struct {
	slowID string
	slow   time.Duration

	mu      sync.Mutex
	started []string
}

func (p *pacedJobs) handle(_ context.Context, h *Handle) error {
	p.mu.Lock()
	p.started = append(p.started, h.Message().ID)
	p.mu.Unlock()

	if h.Message().ID == p.slowID {
		time.Sleep(p.slow)
	}
	time.Sleep(time.Millisecond)
	return nil
}

func (p *pacedJobs) starts() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Clone(p.started)
}

// Rules: K20
func TestPrefetch_QuickJobsRunInOrderFromLargeClaims(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.put(500)
		var jobs pacedJobs
		w := runWorker(t, c, WorkerConfig{Prefetch: 20}, jobs.handle)
		time.Sleep(time.Minute)

		require.Len(t, jobs.starts(), 500)
		for i, id := range jobs.starts() {
			require.Equal(t, "m"+strconv.Itoa(i+1), id)
		}
		require.LessOrEqual(t, slices.Max(f.requested()), 21)
		require.Less(t, len(f.requested()), 70, "a claim waits for half of the allowance")

		claims := f.seen("claim")
		for _, claim := range claims {
			if req := claim.req.(*queueboxv1.ClaimRequest); req.GetMaxMessages() > 1 {
				require.LessOrEqual(t, req.GetWaitMs(), int64(250))
			}
		}
		require.Equal(t, maxPollWait.Milliseconds(), claims[len(claims)-1].req.(*queueboxv1.ClaimRequest).GetWaitMs())
		_, err := w.end()
		require.NoError(t, err)
	})
}

// Rules: K20
func TestPrefetch_WaitingMessagesAreReleasedAfterASecondOrAtAStop(t *testing.T) {
	for _, stop := range []bool{false, true} {
		withFake(t, func(t *testing.T, f *fake, c *Client) {
			f.put(110)
			jobs := pacedJobs{slowID: "m100", slow: 10 * time.Second}
			w := runWorker(t, c, WorkerConfig{Prefetch: 50}, jobs.handle)
			time.Sleep(time.Second)
			require.Empty(t, f.seen("release"))

			if stop {
				w.stop()
				time.Sleep(time.Millisecond)
			} else {
				time.Sleep(200 * time.Millisecond)
			}
			require.Len(t, f.seen("release"), 10)

			_, err := w.end()
			require.NoError(t, err)
			require.Len(t, jobs.starts(), 100)
			require.Len(t, f.seen("complete"), 100)
		})
	}
}

// Rules: K10, K20
func TestPrefetch_LostOrCancelledMessageNeverStarts(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.setLease(time.Second) // the first renewal precedes the end of the slow job
		f.onRenew = func(_ context.Context, _ int, req *queueboxv1.BatchRenewRequest) (*queueboxv1.BatchRenewResponse, error) {
			resp := &queueboxv1.BatchRenewResponse{}
			for _, item := range req.GetItems() {
				result := f.renewed(item.GetMessageId() == "m101")
				if item.GetMessageId() == "m102" {
					result = lostItem("REVOKED")
				}
				resp.Results = append(resp.Results, result)
			}
			return resp, nil
		}
		f.put(103)
		jobs := pacedJobs{slowID: "m100", slow: 700 * time.Millisecond}
		w := runWorker(t, c, WorkerConfig{Prefetch: 50, HandlerTimeout: 710 * time.Millisecond}, jobs.handle)
		time.Sleep(time.Minute)

		require.Equal(t, []string{"m100", "m103"}, jobs.starts()[99:])
		require.Len(t, f.seen("release"), 1, "which marks the message as cancelled")
		require.Len(t, f.seen("complete"), 101)
		_, err := w.end()
		require.NoError(t, err)
	})
}

// Rules: K19, K20
func TestPrefetch_StopsWhileASuspectRuns(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.putSuspects(1)
		f.put(2000)
		jobs := pacedJobs{slowID: "suspect1", slow: time.Second}
		w := runWorker(t, c, WorkerConfig{Concurrency: 2, Prefetch: 50}, jobs.handle)

		time.Sleep(time.Second)
		require.Equal(t, 2, slices.Max(f.requested()))
		time.Sleep(time.Second)
		require.Greater(t, slices.Max(f.requested()), 25)
		_, err := w.end()
		require.NoError(t, err)
	})
}

// Rules: K7
func TestPrefetch_StalledSettlementsStopTheClaims(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		stalled := make(chan struct{})
		f.onSettle = func(context.Context, int, string) (bool, error) {
			<-stalled
			return true, nil
		}
		f.put(100)
		var jobs pacedJobs
		w := runWorker(t, c, WorkerConfig{Concurrency: 2, Prefetch: 8}, jobs.handle)

		time.Sleep(4 * time.Second)
		require.Len(t, jobs.starts(), 2*(2+8))
		close(stalled)
		_, err := w.end()
		require.NoError(t, err)
	})
}
