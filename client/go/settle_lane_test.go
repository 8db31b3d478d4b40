package queuebox

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// settleConcurrently starts settling hs[0], then starts the rest while that RPC is in flight. The
// returned function waits and returns one error per handle.
func settleConcurrently(ctx context.Context, hs []*Handle, settle func(ctx context.Context, i int, h *Handle) error) func() []error {
	errs := make([]error, len(hs))
	var wg sync.WaitGroup
	for i, h := range hs {
		wg.Go(func() { errs[i] = settle(ctx, i, h) })
		if i == 0 {
			synctest.Wait()
		}
	}
	synctest.Wait()
	return func() []error {
		wg.Wait()
		return errs
	}
}

func complete(ctx context.Context, _ int, h *Handle) error {
	_, err := h.Complete(ctx)
	return err
}

// delayFirstSettle makes the first settlement take 100 ms, so that later ones are batched.
func (f *fake) delayFirstSettle() {
	f.onSettle = func(_ context.Context, n int, _ string) (bool, error) {
		if n == 0 {
			time.Sleep(100 * time.Millisecond)
		}
		return true, nil
	}
}

// batchSizes returns the number of items in each BatchSettle request received so far.
func (f *fake) batchSizes() []int {
	var out []int
	for _, c := range f.seen("batch-settle") {
		out = append(out, len(c.req.(*queueboxv1.BatchSettleRequest).GetItems()))
	}
	return out
}

// Rules: S11
func TestSettleLane_ConcurrentSettlementsAreBatched(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.delayFirstSettle()
		f.put(2500)
		hs := append(append(claimN(t, c, 1000), claimN(t, c, 1000)...), claimN(t, c, 500)...)
		ends := make([]Settled, len(hs))
		wait := settleConcurrently(t.Context(), hs, func(ctx context.Context, i int, h *Handle) (err error) {
			switch i % 4 {
			case 0:
				ends[i], err = h.Complete(ctx)
			case 1:
				ends[i], err = h.Retry(ctx, nil)
			case 2:
				ends[i], err = h.DeadLetter(ctx, "code", errors.New("text"))
			case 3:
				ends[i], err = h.Release(ctx, 0)
			}
			return err
		})
		for i, err := range wait() {
			require.NoError(t, err)
			require.Equal(t, []Outcome{OutcomeCompleted, OutcomeRetried, OutcomeDead, OutcomeReleased}[i%4], ends[i].Outcome)
			require.ErrorIs(t, context.Cause(hs[i].Context()), ErrAlreadySettled)
		}
		require.Equal(t, []int{1000, 1000, 499}, f.batchSizes())
		require.Len(t, f.settlements(), 2500, "each was settled once")
	})
}

// Rules: S11
func TestSettleLane_SingleSettlementIsUnary(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.put(10)
		for _, h := range claimN(t, c, 10) {
			_, err := h.Complete(t.Context())
			require.NoError(t, err)
		}
		require.Empty(t, f.batchSizes())
		require.Len(t, f.seen("complete"), 10)
	})
}

// Rules: S11
func TestSettleLane_RejectedItemDoesNotFailBatch(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.onSettle = func(_ context.Context, n int, method string) (bool, error) {
			switch {
			case method == "dead-letter":
				return false, failure(t, codes.InvalidArgument, ReasonInvalidArgument, nil)
			case method == "retry":
				return false, failure(t, codes.FailedPrecondition, ReasonClaimLost, map[string]string{"cause": CauseSuperseded})
			case n == 0:
				time.Sleep(100 * time.Millisecond)
			}
			return true, nil
		}
		f.put(100)
		hs := claimN(t, c, 100)
		errs := settleConcurrently(t.Context(), hs, func(ctx context.Context, i int, h *Handle) (err error) {
			switch i {
			case 50:
				_, err = h.DeadLetter(ctx, strings.Repeat("x", 300), nil)
			case 51:
				_, err = h.Retry(ctx, nil)
			default:
				_, err = h.Complete(ctx)
			}
			return err
		})()
		for i, err := range errs {
			switch i {
			case 50:
				require.ErrorIs(t, err, ErrInvalidArgument)
			case 51:
				requireLost(t, err, CauseSuperseded)
				requireLost(t, context.Cause(hs[i].Context()), CauseSuperseded)
			default:
				require.NoError(t, err)
			}
		}
		require.Equal(t, []int{99}, f.batchSizes())
		time.Sleep(time.Minute)
		require.NoError(t, hs[50].Context().Err(), "renewal must resume after a rejected settlement")
	})
}

// Rules: S5
func TestSettleLane_FailedBatchIsRetriedPerHandle(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.onSettle = func(context.Context, int, string) (bool, error) {
			if time.Since(f.began) < 14*time.Second {
				time.Sleep(100 * time.Millisecond)
				return true, errDown // commit, but lose the response
			}
			return true, nil
		}
		f.onBatch = func(ctx context.Context, _ int, req *queueboxv1.BatchSettleRequest) (*queueboxv1.BatchSettleResponse, error) {
			if time.Since(f.began) < 14*time.Second {
				for _, item := range req.GetItems() {
					f.settleItem(ctx, item)
				}
				return nil, errDown
			}
			return nil, nil
		}
		f.setLease(3 * time.Second) // this lease and its last request end before the server recovers
		f.put(2)
		short := claimN(t, c, 2)
		f.setLease(30 * time.Second)
		f.put(20)
		long := claimN(t, c, 20)
		hs := slices.Concat(long[:10], short, long[10:])
		results := make([]Settled, len(hs))
		errs := settleConcurrently(t.Context(), hs, func(ctx context.Context, i int, h *Handle) (err error) {
			results[i], err = h.Complete(ctx)
			return err
		})()
		for i, err := range errs {
			if i == 10 || i == 11 {
				require.ErrorIs(t, err, ErrOutcomeUnknown)
				continue
			}
			require.NoError(t, err)
			require.True(t, results[i].AlreadySettled)
		}
	})
}

// Rules: S11
func TestSettleLane_MismatchedResultsAreRetried(t *testing.T) {
	for name, responses := range map[string]func([]*queueboxv1.SettleResult) []*queueboxv1.SettleResult{
		"one too few":        func(r []*queueboxv1.SettleResult) []*queueboxv1.SettleResult { return r[1:] },
		"one too many":       func(r []*queueboxv1.SettleResult) []*queueboxv1.SettleResult { return append(r, r[0]) },
		"none":               func([]*queueboxv1.SettleResult) []*queueboxv1.SettleResult { return nil },
		"in the wrong order": func(r []*queueboxv1.SettleResult) []*queueboxv1.SettleResult { r[0], r[1] = r[1], r[0]; return r },
		"wrong claim token":  func(r []*queueboxv1.SettleResult) []*queueboxv1.SettleResult { r[2].ClaimToken = "other"; return r },
	} {
		t.Run(name, func(t *testing.T) {
			withFake(t, func(t *testing.T, f *fake, c *Client) {
				f.delayFirstSettle()
				f.onBatch = func(ctx context.Context, n int, req *queueboxv1.BatchSettleRequest) (*queueboxv1.BatchSettleResponse, error) {
					if n > 0 {
						return nil, nil
					}
					resp := &queueboxv1.BatchSettleResponse{}
					for _, item := range req.GetItems() {
						resp.Results = append(resp.Results, f.settleItem(ctx, item))
					}
					resp.Results = responses(resp.GetResults())
					return resp, nil
				}
				f.put(6)
				results := make([]Settled, 6)
				errs := settleConcurrently(t.Context(), claimN(t, c, 6), func(ctx context.Context, i int, h *Handle) (err error) {
					results[i], err = h.Complete(ctx)
					return err
				})()
				for i, err := range errs {
					require.NoError(t, err)
					require.Equal(t, i > 0, results[i].AlreadySettled, "mismatched results must be discarded and the settlements retried")
				}
			})
		})
	}
}

func TestSettle_CancellationAffectsOnlyCaller(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.delayFirstSettle()
		f.onBatch = func(context.Context, int, *queueboxv1.BatchSettleRequest) (*queueboxv1.BatchSettleResponse, error) {
			time.Sleep(time.Second)
			return nil, nil
		}
		f.put(6)
		hs := claimN(t, c, 6)
		errs := settleConcurrently(t.Context(), hs, func(ctx context.Context, i int, h *Handle) error {
			switch i {
			case 2: // times out while queued
				left, cancel := context.WithTimeout(ctx, 50*time.Millisecond)
				defer cancel()
				ctx = left
			case 3: // times out while the batch is in flight
				left, cancel := context.WithTimeout(ctx, 500*time.Millisecond)
				defer cancel()
				ctx = left
			}
			return complete(ctx, i, h)
		})()
		for i, err := range errs {
			switch i {
			case 2:
				require.ErrorIs(t, err, context.DeadlineExceeded)
				require.NotErrorIs(t, err, ErrOutcomeUnknown)
				require.ErrorIs(t, context.Cause(hs[i].Context()), context.DeadlineExceeded)
			case 3:
				require.ErrorIs(t, err, context.DeadlineExceeded)
				require.ErrorIs(t, err, ErrOutcomeUnknown)
			default:
				require.NoError(t, err)
			}
		}
		require.Equal(t, []int{4}, f.batchSizes())
		time.Sleep(time.Minute)
		require.Empty(t, f.seen("renew"), "the lease of an abandoned settlement must expire")
	})
}

func TestSettle_OversizedBatchIsSplit(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.delayFirstSettle()
		f.onBatch = func(_ context.Context, _ int, req *queueboxv1.BatchSettleRequest) (*queueboxv1.BatchSettleResponse, error) {
			if len(req.GetItems()) > 30 {
				return nil, status.Error(codes.ResourceExhausted, "grpc: received message larger than max")
			}
			return nil, nil
		}
		f.put(101)
		for _, err := range settleConcurrently(t.Context(), claimN(t, c, 101), complete)() {
			require.NoError(t, err)
		}
		require.Equal(t, []int{100, 50, 25, 25, 50, 25, 25}, f.batchSizes())
		require.Len(t, f.seen("complete"), 101)
	})
}

func TestSettle_FallsBackToUnary(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.delayFirstSettle()
		f.onBatch = func(context.Context, int, *queueboxv1.BatchSettleRequest) (*queueboxv1.BatchSettleResponse, error) {
			return nil, status.Error(codes.Unimplemented, "unknown method")
		}
		f.put(9)
		for _, err := range settleConcurrently(t.Context(), claimN(t, c, 9), complete)() {
			require.NoError(t, err)
		}
		require.Len(t, f.seen("complete"), 9)
	})
}

func TestSettle_DeniedQueueDoesNotFailOthers(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.deniedQueue = "secret"
		f.onBatch = func(_ context.Context, _ int, req *queueboxv1.BatchSettleRequest) (*queueboxv1.BatchSettleResponse, error) {
			for _, i := range req.GetItems() {
				if i.GetComplete().GetQueue() == f.deniedQueue {
					return nil, status.Error(codes.PermissionDenied, "denied by proxy")
				}
			}
			return nil, nil
		}
		f.delayFirstSettle()
		f.put(8)
		hs, err := c.Claim(t.Context(), ClaimOptions{Queue: "open", Max: 4})
		require.NoError(t, err)
		secret, err := c.Claim(t.Context(), ClaimOptions{Queue: "secret", Max: 4})
		require.NoError(t, err)
		hs = append(hs, secret...)
		errs := settleConcurrently(t.Context(), hs, complete)()
		for i, err := range errs[:4] {
			require.NoError(t, err, i)
		}
		for i, err := range errs[4:] {
			require.Equal(t, codes.PermissionDenied, status.Code(err), i)
			require.NoError(t, hs[4+i].Context().Err())
		}
	})
}

func TestSettle_BatchByteAndFollowUpLimits(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.delayFirstSettle()
		f.put(12)
		hs := claimN(t, c, 12)
		for i, err := range settleConcurrently(t.Context(), hs, func(ctx context.Context, i int, h *Handle) error {
			big := bytes.Repeat([]byte("x"), 800<<10)
			if i == 7 {
				big = append(bytes.Repeat(big, 2), make([]byte, 1<<20)...) // exceeds maxSettleBytes
			}
			require.NoError(t, h.SetResult(big))
			_, err := h.Complete(ctx)
			return err
		})() {
			require.NoError(t, err, i)
		}
		for _, call := range f.seen("batch-settle") {
			size := 0
			for _, item := range call.req.(*queueboxv1.BatchSettleRequest).GetItems() {
				size += len(item.GetComplete().GetResult())
			}
			require.LessOrEqual(t, size, maxSettleBytes)
		}
		require.Len(t, f.seen("complete"), 12)
	})
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.delayFirstSettle()
		f.put(10)
		hs := claimN(t, c, 10)
		for i, err := range settleConcurrently(t.Context(), hs, func(ctx context.Context, _ int, h *Handle) error {
			require.NoError(t, h.SetFollowUps(make([]FollowUp, 400)...))
			_, err := h.Complete(ctx)
			return err
		})() {
			require.NoError(t, err, i)
		}
		require.Equal(t, []int{2, 2, 2, 2}, f.batchSizes(), "at most 1000 follow-ups per batch; the last settlement is unary")
	})
}

func TestSettle_StalledRPCDoesNotBlockLane(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.onSettle = func(ctx context.Context, n int, _ string) (bool, error) {
			if n == 0 {
				<-ctx.Done()
				return false, ctx.Err()
			}
			return true, nil
		}
		f.put(50)
		hs := claimN(t, c, 50)
		wait := settleConcurrently(t.Context(), hs, complete)
		time.Sleep(settleStall)
		synctest.Wait()
		require.Equal(t, []int{49}, f.batchSizes())
		for _, h := range hs[1:] {
			require.ErrorIs(t, context.Cause(h.Context()), ErrAlreadySettled)
		}
		for _, err := range wait() {
			require.NoError(t, err)
		}
	})
}

// Rules: K3
func TestSettleLane_ExpiredSettlementIsNotSent(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.onSettle = func(ctx context.Context, _ int, _ string) (bool, error) {
			<-ctx.Done()
			return false, ctx.Err()
		}
		f.put(maxExtraCalls + 1)
		hs := claimN(t, c, maxExtraCalls+1)
		ctx, cancel := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		for _, h := range hs {
			wg.Go(func() { _, _ = h.Complete(ctx) })
			time.Sleep(settleStall + time.Millisecond)
		}
		// The client has reached its limit of concurrent settlement RPCs, and all of them hang.
		// Claim a message whose lease will expire while its settlement is queued behind them.
		f.put(1)
		short, err := c.Claim(t.Context(), ClaimOptions{Queue: "q", Lease: 30 * time.Second})
		require.NoError(t, err)
		before := time.Now()
		short[0].renewer.mu.Lock()
		short[0].deadline = before.Add(1800 * time.Millisecond)
		short[0].renewer.mu.Unlock()
		_, err = short[0].Complete(t.Context())
		requireLost(t, err, CauseLocalDeadline)
		require.NotErrorIs(t, err, ErrOutcomeUnknown, "it was never sent")
		require.WithinRange(t, time.Now(), before.Add(1800*time.Millisecond), before.Add(1800*time.Millisecond+settleStall))
		requireLost(t, context.Cause(short[0].Context()), CauseLocalDeadline)
		cancel()
		wg.Wait()
		for _, s := range f.settlements() {
			require.NotEqual(t, short[0].token, s.req.(interface{ GetClaimToken() string }).GetClaimToken())
		}
	})
}

func TestSettleLane_CloseFailsQueuedSettlements(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.onSettle = func(ctx context.Context, _ int, _ string) (bool, error) {
			<-ctx.Done()
			return false, ctx.Err()
		}
		f.put(3)
		hs := claimN(t, c, 3)
		wait := settleConcurrently(t.Context(), hs, complete)
		require.NoError(t, c.Close())
		for i, err := range wait() {
			require.ErrorIs(t, err, ErrClosed)
			require.ErrorIs(t, context.Cause(hs[i].Context()), ErrClosed)
		}
	})
}

func TestSettle_MetadataDisablesBatching(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.delayFirstSettle()
		f.put(20)
		for _, err := range settleConcurrently(t.Context(), claimN(t, c, 20), func(ctx context.Context, i int, h *Handle) error {
			return complete(metadata.AppendToOutgoingContext(ctx, "caller", strconv.Itoa(i)), i, h)
		})() {
			require.NoError(t, err)
		}
		require.Empty(t, f.batchSizes())
	})
}

func TestSettle_RetriesBusyServer(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		busy := failure(t, codes.ResourceExhausted, ReasonOverloaded, nil)
		f.onSettle = func(_ context.Context, n int, _ string) (bool, error) {
			if n == 0 {
				time.Sleep(100 * time.Millisecond)
				return false, busy
			}
			return true, nil
		}
		f.onBatch = func(_ context.Context, n int, _ *queueboxv1.BatchSettleRequest) (*queueboxv1.BatchSettleResponse, error) {
			if n == 0 {
				return nil, busy
			}
			return nil, nil
		}
		f.put(20)
		for _, err := range settleConcurrently(t.Context(), claimN(t, c, 20), complete)() {
			require.NoError(t, err)
		}
	})
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		busy := failure(t, codes.ResourceExhausted, ReasonOverloaded, nil)
		f.onSettle = func(context.Context, int, string) (bool, error) { return false, busy }
		f.put(1)
		h := claimN(t, c, 1)[0]
		_, err := h.Complete(t.Context())
		require.Equal(t, codes.ResourceExhausted, status.Code(err))
		require.NotErrorIs(t, err, ErrOutcomeUnknown, "nothing was written")
		require.NoError(t, h.Context().Err())
		f.onSettle = nil
		_, err = h.Complete(t.Context())
		require.NoError(t, err, "the claim must remain valid")
	})
}
