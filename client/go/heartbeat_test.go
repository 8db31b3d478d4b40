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

// Rules: T6
func TestHeartbeat_LossSignalCancelsHandler(t *testing.T) {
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
		time.Sleep(2 * time.Second)
		f.signal(&queueboxv1.HeartbeatResponse{Revocations: []*queueboxv1.Revocation{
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

// Rules: T6
func TestHeartbeat_ASignalDuringTheSettlementIsIgnored(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.onSettle = func(context.Context, int, string) (bool, error) {
			f.signal(&queueboxv1.HeartbeatResponse{Revocations: []*queueboxv1.Revocation{{MessageId: "m1", ClaimToken: "t1", ClaimLost: true}}})
			time.Sleep(time.Second)
			return true, nil
		}
		f.put(1)
		ends := make(chan error, 1)
		w := runWorker(t, c, WorkerConfig{}, func(ctx context.Context, h *Handle) error {
			time.Sleep(2 * time.Second)
			_, err := h.Complete(ctx)
			ends <- err
			return nil
		})
		require.NoError(t, <-ends)
		_, err := w.end()
		require.NoError(t, err)
	})
}

// Rules: T6
func TestHeartbeat_CancelSignalReachesHandler(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.put(1)
		requested := make(chan time.Time, 1)
		w := runWorker(t, c, WorkerConfig{}, func(ctx context.Context, h *Handle) error {
			<-h.Context().Done()
			requested <- time.Now()
			return errorOf(h.Complete(ctx))
		})
		time.Sleep(2 * time.Second)
		for range 2 { // a duplicate signal must be harmless
			f.signal(&queueboxv1.HeartbeatResponse{Revocations: []*queueboxv1.Revocation{{MessageId: "m1", ClaimToken: "t1"}}})
		}
		require.Equal(t, f.began.Add(2*time.Second), <-requested)
		time.Sleep(time.Second)
		require.Len(t, f.seen("complete"), 1, "the claim must remain valid")
		_, err := w.end()
		require.NoError(t, err)
	})
}

func TestHeartbeat_CloseStopsStreamingWorker(t *testing.T) {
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

// Rules: T5
func TestHeartbeat_ClaimsMoveToTheNextStream(t *testing.T) {
	for name, end := range map[string]func(*fake){
		"draining": func(f *fake) { f.signal(&queueboxv1.HeartbeatResponse{Draining: true}) },
		"broken":   (*fake).disconnect,
	} {
		t.Run(name, func(t *testing.T) {
			withFake(t, func(t *testing.T, f *fake, c *Client) {
				f.setLease(time.Hour)
				f.put(1)
				claimN(t, c, 1)
				time.Sleep(time.Minute)
				require.Len(t, f.seen("streamed"), 1)
				end(f)
				time.Sleep(2 * time.Second)
				require.Len(t, f.seen("heartbeat"), 2)
				require.Len(t, f.seen("streamed"), 2)
			})
		})
	}
}

// Rules: K1
func TestHeartbeat_LeasesAreRenewedWhereNoStreamPasses(t *testing.T) {
	for name, serve := range map[string]func(heartbeatServer) error{
		"refused": func(heartbeatServer) error { return status.Error(codes.Unimplemented, "no streams") },
		"buffered": func(stream heartbeatServer) error {
			<-stream.Context().Done()
			return stream.Context().Err()
		},
		"draining": func(stream heartbeatServer) error { return stream.Send(&queueboxv1.HeartbeatResponse{Draining: true}) },
		"cut at the first renewal": func(stream heartbeatServer) error {
			_, _ = stream.Recv()
			_ = stream.Send(&queueboxv1.HeartbeatResponse{Sequence: 1})
			_, _ = stream.Recv()
			return status.Error(codes.Unavailable, "cut")
		},
	} {
		for _, expireOnClose := range []bool{false, true} {
			t.Run(name+"/"+strconv.FormatBool(expireOnClose), func(t *testing.T) {
				withFake(t, func(t *testing.T, f *fake, c *Client) {
					var healed atomic.Bool
					f.onHeartbeat = func(_ int, stream heartbeatServer) (bool, error) {
						if healed.Load() {
							return false, nil
						}
						return true, serve(stream)
					}
					f.setLease(3 * time.Second)
					f.put(1)
					w := runWorker(t, c, WorkerConfig{ExpireOnClose: expireOnClose}, sleepFor(2*time.Minute))
					time.Sleep(time.Minute)
					opened := len(f.seen("heartbeat"))
					healed.Store(true)
					time.Sleep(2 * time.Minute)
					_, err := w.end()
					require.NoError(t, err)
					require.Less(t, opened, 100)
					require.NotEmpty(t, f.seen("streamed"), "the client returns to the stream")
					require.Len(t, f.seen("complete"), 1)
				})
			})
		}
	}
}

func sleepFor(d time.Duration) Handler {
	return func(ctx context.Context, _ *Handle) error {
		time.Sleep(d)
		return ctx.Err()
	}
}

// Closing the stream would end the lease, so not even a renewal that times out may close it.
//
// Rules: T3
func TestHeartbeat_ExpireOnCloseHoldsOneStreamFromStartToStop(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.onRenew = func(_ context.Context, n int, _ *queueboxv1.BatchRenewRequest) (_ *queueboxv1.BatchRenewResponse, _ error) {
			if n == 1 {
				time.Sleep(40 * time.Second)
			}
			return
		}
		f.put(1)
		var atStart []call
		w := runWorker(t, c, WorkerConfig{ExpireOnClose: true, StopTimeout: time.Hour}, func(ctx context.Context, h *Handle) error {
			atStart = f.seen("streamed")
			return sleepFor(time.Minute)(ctx, h)
		})
		time.Sleep(time.Second)
		_, err := w.end()
		require.NoError(t, err)
		synctest.Wait()
		require.Len(t, atStart, 1)
		require.True(t, atStart[0].req.(*queueboxv1.HeartbeatRequest).GetExpireOnClose())
		calls := f.seen("complete", "heartbeat ended")
		require.Len(t, calls, 2)
		require.Equal(t, "complete", calls[0].method)
	})
}
