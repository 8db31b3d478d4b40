//go:build go1.26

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
	"google.golang.org/grpc/status"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// credits returns the number of messages that the worker asked for in each request.
func (f *fake) credits() []int {
	_, n := f.requested()
	return n
}

// delivery builds a frame that delivers one message.
func (f *fake) delivery(id string) *queueboxv1.WorkResponse {
	return &queueboxv1.WorkResponse{Deliveries: []*queueboxv1.ClaimedMessage{{
		Message: &queueboxv1.Message{MessageId: id, Attempt: 1}, ClaimToken: "token-" + id, LeaseRemainingMs: f.lease.Milliseconds(),
	}}}
}

func TestT6_LossSignalCancelsHandler(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.put(2)
		causes := make(chan error, 1)
		w := runWorker(t, c, WorkerConfig{Concurrency: 2}, func(ctx context.Context, h *Handle) error {
			if h.Message().ID == "m2" {
				time.Sleep(time.Minute)
				return ctx.Err()
			}
			<-ctx.Done()
			causes <- context.Cause(ctx)
			return nil
		})
		time.Sleep(time.Second)
		f.signal(&queueboxv1.WorkResponse{Revocations: []*queueboxv1.Revocation{
			{MessageId: "unknown", ClaimToken: "unknown", ClaimLost: true},
			{MessageId: "m2", ClaimToken: "an older token", ClaimLost: true},
			{MessageId: "m1", ClaimToken: "t1", ClaimLost: true},
		}})
		before := time.Now()
		requireLost(t, <-causes, CauseSignal)
		require.Zero(t, time.Since(before))
		time.Sleep(2 * time.Minute)
		calls := f.settlements()
		require.Len(t, calls, 1, "K3: only the valid claim is settled")
		require.Equal(t, "m2", calls[0].req.(*queueboxv1.CompleteRequest).GetMessageId())
		_, err := w.end()
		require.NoError(t, err)
	})
}

func TestT6_ASignalDuringTheSettlementIsIgnored(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.onSettle = func(context.Context, int, string) (bool, error) {
			f.signal(&queueboxv1.WorkResponse{Revocations: []*queueboxv1.Revocation{{MessageId: "m1", ClaimToken: "t1", ClaimLost: true}}})
			time.Sleep(time.Second)
			return true, nil
		}
		f.put(1)
		ends := make(chan error, 1)
		w := runWorker(t, c, WorkerConfig{}, func(ctx context.Context, h *Handle) error {
			_, err := h.Complete(ctx)
			ends <- err
			return nil
		})
		require.NoError(t, <-ends)
		_, err := w.end()
		require.NoError(t, err)
	})
}

func TestT6_CancelSignalReachesHandler(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.put(1)
		requested := make(chan time.Time, 1)
		w := runWorker(t, c, WorkerConfig{}, func(ctx context.Context, h *Handle) error {
			<-h.CancelRequested()
			requested <- time.Now()
			return errorOf(h.Complete(ctx))
		})
		time.Sleep(time.Second)
		for range 2 { // a duplicate signal must be harmless
			f.signal(&queueboxv1.WorkResponse{Revocations: []*queueboxv1.Revocation{{MessageId: "m1", ClaimToken: "t1"}}})
		}
		require.Equal(t, f.began.Add(time.Second), <-requested)
		time.Sleep(time.Second)
		require.Len(t, f.seen("complete"), 1, "the claim must remain valid")
		_, err := w.end()
		require.NoError(t, err)
	})
}

func TestT5_ADrainingStreamIsReplaced(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.onWork = func(n int, stream workServer) (bool, error) {
			if n > 0 {
				return false, nil
			}
			first, err := stream.Recv()
			if err != nil {
				return true, err
			}
			require.NotEmpty(t, first.GetStart().GetQueue())
			if err := stream.Send(&queueboxv1.WorkResponse{Draining: true}); err != nil {
				return true, err
			}
			// A server that is shutting down still delivers the messages that it has already
			// claimed for the stream.
			if err := stream.Send(f.delivery("late")); err != nil {
				return true, err
			}
			for err == nil {
				_, err = stream.Recv() // until the worker half-closes
			}
			return true, nil
		}
		f.put(3)
		w := runWorker(t, c, WorkerConfig{Concurrency: 2}, func(context.Context, *Handle) error { return nil })
		time.Sleep(time.Second)
		require.Len(t, f.seen("work"), 2)
		require.Len(t, f.seen("complete"), 4)
		_, err := w.end()
		require.NoError(t, err)
	})
}

func TestT5_DrainingStreamsReconnectWithBackoff(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.onWork = func(_ int, stream workServer) (bool, error) {
			return true, stream.Send(&queueboxv1.WorkResponse{Draining: true})
		}
		w := runWorker(t, c, WorkerConfig{}, func(context.Context, *Handle) error { return nil })
		time.Sleep(time.Minute)
		require.Less(t, len(f.seen("work")), 100)
		require.Empty(t, f.seen("claim"), "draining must not trigger the polling fallback")
		_, err := w.end()
		require.NoError(t, err)
	})
}

func TestK7_NewStreamGrantsOnlyFreeSlots(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.put(3)
		release := make(chan struct{})
		var running atomic.Int32
		w := runWorker(t, c, WorkerConfig{Concurrency: 5}, func(context.Context, *Handle) error {
			running.Add(1)
			<-release
			return nil
		})
		time.Sleep(10 * time.Second)
		require.EqualValues(t, 3, running.Load())
		require.Equal(t, []int{5}, f.credits())
		f.disconnect()
		time.Sleep(10 * time.Second)
		require.Equal(t, []int{5, 2}, f.credits())
		f.put(10)
		time.Sleep(10 * time.Second)
		require.EqualValues(t, 5, running.Load())
		close(release)
		time.Sleep(10 * time.Second)
		require.Len(t, f.seen("complete"), 13)
		_, err := w.end()
		require.NoError(t, err)
	})
}

func TestK7_IdleWorkerCoalescesCredit(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		w := runWorker(t, c, WorkerConfig{Concurrency: 100}, func(context.Context, *Handle) error { return nil })
		for range 50 {
			f.put(1)
			time.Sleep(time.Second)
		}
		require.Len(t, f.seen("complete"), 50)
		require.Equal(t, []int{100, 25, 25}, f.credits())
		_, err := w.end()
		require.NoError(t, err)
	})
}

func TestK7_CreditIsGrantedBeforeExhaustion(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.put(90)
		release := make(chan struct{})
		var running atomic.Int32
		w := runWorker(t, c, WorkerConfig{Concurrency: 100}, func(context.Context, *Handle) error {
			if n := running.Add(1); n <= 90 {
				<-release
			}
			return nil
		})
		time.Sleep(time.Second)
		require.Equal(t, []int{100}, f.credits())
		// Ten requested messages are still undelivered. After the worker handles five of them, it
		// has as many free slots as undelivered messages, which makes it request five more.
		for range 10 {
			f.put(1)
			time.Sleep(time.Second)
		}
		require.Equal(t, []int{100, 5, 5}, f.credits())
		f.put(40)
		time.Sleep(time.Second)
		require.EqualValues(t, 140, running.Load(), "no message should wait for credit")
		close(release)
		_, err := w.end()
		require.NoError(t, err)
	})
}

func TestK7_BusyWorkerCoalescesCredit(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.put(4000)
		w := runWorker(t, c, WorkerConfig{Concurrency: 2000}, func(context.Context, *Handle) error {
			time.Sleep(time.Second)
			return nil
		})
		time.Sleep(time.Minute)
		require.Len(t, f.seen("complete"), 4000)
		require.Equal(t, 2000, f.credits()[0])
		// The exact number of requests for more messages depends on goroutine scheduling, so check
		// only that there are far fewer requests than messages.
		require.Less(t, len(f.credits()), 1000)
		_, err := w.end()
		require.NoError(t, err)
	})
}

func TestK7_ExcessDeliveriesRespectConcurrency(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.onWork = func(_ int, stream workServer) (bool, error) {
			for i := range 6 {
				if err := stream.Send(f.delivery(strconv.Itoa(i))); err != nil {
					return true, err
				}
			}
			for {
				if _, err := stream.Recv(); err != nil {
					return true, nil //nolint:nilerr // the worker half-closed the stream
				}
			}
		}
		var peak, running atomic.Int32
		w := runWorker(t, c, WorkerConfig{Concurrency: 2, StopTimeout: 100 * time.Second}, func(context.Context, *Handle) error {
			peak.Store(max(peak.Load(), running.Add(1)))
			defer running.Add(-1)
			time.Sleep(30 * time.Second)
			return nil
		})
		time.Sleep(45 * time.Second) // two messages are completed, two are being handled and two are waiting
		took, err := w.end()
		require.NoError(t, err)
		require.EqualValues(t, 2, peak.Load(), "never more handlers than slots")
		require.LessOrEqual(t, took, 20*time.Second)
		require.Len(t, f.seen("complete"), 4)
		require.Len(t, f.seen("release"), 2, "messages without a slot must be released on shutdown")
	})
}

func TestK7_StreamDeliveryDuringShutdownIsReleased(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		closed := make(chan struct{})
		f.onWork = func(_ int, stream workServer) (bool, error) {
			for {
				if _, err := stream.Recv(); err != nil {
					break // the worker half-closed the stream
				}
			}
			close(closed)
			return true, stream.Send(f.delivery("late"))
		}
		w := runWorker(t, c, WorkerConfig{Concurrency: 2}, func(context.Context, *Handle) error {
			t.Error("the handler ran after shutdown began")
			return nil
		})
		time.Sleep(time.Second)
		took, err := w.end()
		<-closed
		require.NoError(t, err)
		require.Zero(t, took)
		require.Len(t, f.seen("release"), 1)
	})
}

func TestK7_ShutdownAbandonsHungStream(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.onWork = func(_ int, stream workServer) (bool, error) {
			if err := stream.Send(&queueboxv1.WorkResponse{Sequence: 1}); err != nil {
				return true, err
			}
			<-stream.Context().Done()
			return true, nil
		}
		w := runWorker(t, c, WorkerConfig{StopTimeout: 10 * time.Second}, func(context.Context, *Handle) error { return nil })
		time.Sleep(time.Second)
		took, err := w.end()
		require.NoError(t, err)
		require.Equal(t, 500*time.Millisecond, took)
	})
}

func TestK7_ShutdownDoesNotWaitForConnection(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.refuse.Store(true)
		w := runWorker(t, c, WorkerConfig{}, func(context.Context, *Handle) error { return nil })
		time.Sleep(time.Minute)
		took, err := w.end()
		require.NoError(t, err)
		require.Zero(t, took)
	})
}

func TestWorker_FallsBackToPolling(t *testing.T) {
	cases := map[string]struct {
		onWork  func(f *fake, n int, stream workServer) error
		streams int // number of streams that the worker opens before it falls back to polling
		within  time.Duration
	}{
		"an older server": {func(*fake, int, workServer) error { return status.Error(codes.Unimplemented, "no such method") }, 1, time.Second},
		"proxy rejects streams": {func(*fake, int, workServer) error {
			return status.Error(codes.Internal, "RST_STREAM")
		}, 3, time.Second},
		"proxy buffers streams": {func(_ *fake, _ int, stream workServer) error {
			<-stream.Context().Done()
			return nil
		}, 3, 31 * time.Second},
		"proxy closes streams early": {func(_ *fake, _ int, stream workServer) error {
			_ = stream.Send(&queueboxv1.WorkResponse{Sequence: 1})
			time.Sleep(time.Second)
			return status.Error(codes.Unavailable, "cut")
		}, 3, 10 * time.Second},
	}
	for name, tc := range cases {
		t.Run(name, func(t *testing.T) {
			withFake(t, func(t *testing.T, f *fake, c *Client) {
				var healed atomic.Bool
				f.onWork = func(n int, stream workServer) (bool, error) {
					if healed.Load() {
						return false, nil
					}
					return true, tc.onWork(f, n, stream)
				}
				f.put(3)
				w := runWorker(t, c, WorkerConfig{Concurrency: 2}, func(context.Context, *Handle) error { return nil })
				time.Sleep(tc.within)
				require.Len(t, f.seen("complete"), 3)
				require.Len(t, f.seen("work"), tc.streams)
				require.NotEmpty(t, f.seen("claim"))

				// Once streams work again, the worker stops polling.
				healed.Store(true)
				time.Sleep(2 * minFallback)
				require.Greater(t, len(f.seen("work")), tc.streams)
				claims := len(f.seen("claim"))
				f.put(3)
				time.Sleep(time.Minute)
				require.Len(t, f.seen("complete"), 6)
				require.Len(t, f.seen("claim"), claims)
				_, err := w.end()
				require.NoError(t, err)
			})
		})
	}
}

func TestWorker_MaxBytesImpliesPolling(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.put(1)
		w := runWorker(t, c, WorkerConfig{MaxBytes: 100}, func(context.Context, *Handle) error { return nil })
		time.Sleep(time.Second)
		require.Empty(t, f.seen("work"))
		require.EqualValues(t, 100, f.seen("claim")[0].req.(*queueboxv1.ClaimRequest).GetMaxBytes())
		_, err := w.end()
		require.NoError(t, err)
	})
}

func TestWorker_ReplacesSilentStream(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.onWork = func(n int, stream workServer) (bool, error) {
			if n > 0 {
				return false, nil
			}
			if err := stream.Send(&queueboxv1.WorkResponse{Sequence: 1}); err != nil {
				return true, err
			}
			<-stream.Context().Done()
			return true, nil
		}
		w := runWorker(t, c, WorkerConfig{}, func(context.Context, *Handle) error { return nil })
		time.Sleep(2 * streamTimeout)
		require.Len(t, f.seen("work"), 2)
		f.put(1)
		time.Sleep(time.Hour) // an idle stream that responds to pings stays open
		require.Len(t, f.seen("complete"), 1)
		require.Len(t, f.seen("work"), 2)
		require.Empty(t, f.seen("claim"))
		_, err := w.end()
		require.NoError(t, err)
	})
}

func TestWorker_PermanentStreamErrorEndsRun(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.onWork = func(n int, _ workServer) (bool, error) {
			if n == 0 {
				return true, failure(t, codes.Internal, ReasonInternal, nil)
			}
			return true, failure(t, codes.InvalidArgument, ReasonLeaseOutOfRange, nil)
		}
		w := runWorker(t, c, WorkerConfig{}, func(context.Context, *Handle) error { return nil })
		err := <-w.ended
		w.stop()
		require.ErrorIs(t, err, ErrLeaseOutOfRange)
		require.Len(t, f.seen("work"), 2)
	})
}

func TestK9_CloseStopsStreamingWorker(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.put(1)
		w := runWorker(t, c, WorkerConfig{Concurrency: 2}, func(ctx context.Context, _ *Handle) error {
			<-ctx.Done()
			if !errors.Is(context.Cause(ctx), ErrClosed) {
				t.Error(context.Cause(ctx))
			}
			return nil
		})
		time.Sleep(time.Minute)
		require.NoError(t, c.Close())
		require.ErrorIs(t, <-w.ended, ErrClosed)
		w.stop()
		synctest.Wait()
	})
}
