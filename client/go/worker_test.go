package queuebox

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// The running type lets a test stop a background worker and read the result of Run.
type running struct {
	stop  context.CancelFunc
	ended chan error
}

func runWorker(t *testing.T, c *Client, config WorkerConfig, handler Handler) *running {
	t.Helper()
	config.Queue = "q"
	ctx, cancel := context.WithCancel(t.Context())
	r := &running{stop: cancel, ended: make(chan error, 1)}
	w := NewWorker(c, config)
	go func() { r.ended <- runRaw(ctx, w, handler) }()
	return r
}

// end stops the worker and returns the shutdown duration and Run's error.
func (r *running) end() (time.Duration, error) {
	began := time.Now()
	r.stop()
	err := <-r.ended
	return time.Since(began), err
}

// Rules: K7
func TestWorker_ClaimsUpToConcurrency(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.put(50)
		var now, peak atomic.Int32
		w := runWorker(t, c, WorkerConfig{Concurrency: 5}, func(_ context.Context, h *Handle) error {
			n := now.Add(1)
			for m := peak.Load(); n > m && !peak.CompareAndSwap(m, n); m = peak.Load() {
			}
			// Vary the duration so that the handlers finish one at a time.
			time.Sleep(time.Duration(len(h.Message().ID)+int(h.Message().ID[1]))*time.Second + time.Minute)
			now.Add(-1)
			return nil
		})
		time.Sleep(time.Hour)
		require.EqualValues(t, 5, peak.Load())
		completed := f.seen("complete")
		require.Len(t, completed, 50)

		requested := f.requested()
		require.Equal(t, 5, requested[0])
		for _, n := range requested {
			require.LessOrEqual(t, n, 5)
			require.Positive(t, n)
		}
		took, err := w.end()
		require.NoError(t, err)
		require.Zero(t, took, "an idle worker stops at once")
	})
}

// Rules: K7
func TestWorker_ABusyWorkerClaimsNothing(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.put(3)
		release := make(chan struct{})
		w := runWorker(t, c, WorkerConfig{Concurrency: 2}, func(context.Context, *Handle) error {
			<-release
			return nil
		})
		time.Sleep(10 * time.Minute)
		requested := f.requested()
		require.Equal(t, []int{2}, requested)
		close(release)
		time.Sleep(time.Second)
		require.Len(t, f.seen("complete"), 3)
		_, err := w.end()
		require.NoError(t, err)
	})
}

// Rules: K7
func TestWorker_HandlerResultSelectsSettlement(t *testing.T) {
	broken := errors.New("downstream broken")
	cases := []struct {
		name    string
		handler Handler
		method  string
		check   func(t *testing.T, req any)
	}{
		{"nil completes", func(context.Context, *Handle) error { return nil }, "complete", nil},
		{"an error retries with the queue's policy", func(context.Context, *Handle) error { return broken }, "retry", func(t *testing.T, req any) {
			require.Nil(t, req.(*queueboxv1.RetryRequest).DelayMs)
			require.Equal(t, "downstream broken", req.(*queueboxv1.RetryRequest).GetError())
		}},
		{"RetryAfter retries with its delay", func(context.Context, *Handle) error {
			return fmt.Errorf("wrapped: %w", RetryAfter(broken, time.Minute))
		}, "retry", func(t *testing.T, req any) {
			require.EqualValues(t, 60_000, req.(*queueboxv1.RetryRequest).GetDelayMs())
			require.Equal(t, "wrapped: downstream broken\ncaused by: downstream broken", req.(*queueboxv1.RetryRequest).GetError())
		}},
		{"RetryAfter with zero delay retries immediately", func(context.Context, *Handle) error { return RetryAfter(broken, 0) }, "retry", func(t *testing.T, req any) {
			require.NotNil(t, req.(*queueboxv1.RetryRequest).DelayMs)
			require.Zero(t, req.(*queueboxv1.RetryRequest).GetDelayMs())
		}},
		{"Reject dead-letters", func(context.Context, *Handle) error { return Reject("MALFORMED", broken) }, "dead-letter", func(t *testing.T, req any) {
			require.Equal(t, "MALFORMED", req.(*queueboxv1.DeadLetterRequest).GetReasonCode())
			require.Equal(t, "downstream broken", req.(*queueboxv1.DeadLetterRequest).GetError())
		}},
		{"a panic retries and stores its innermost frames", func(context.Context, *Handle) error { panic("boom") }, "retry", func(t *testing.T, req any) {
			require.Regexp(t, `^panic: boom\n  at \S+ \(worker_test.go:\d+\)`, req.(*queueboxv1.RetryRequest).GetError())
		}},
		{"runtime.Goexit retries", func(context.Context, *Handle) error { runtime.Goexit(); return nil }, "retry", nil},
		{"a settled handle is not settled again", func(ctx context.Context, h *Handle) error {
			_, err := h.Release(ctx, 0)
			return errors.Join(err, broken)
		}, "release", nil},
	}
	for _, tc := range cases {
		t.Run(tc.name, func(t *testing.T) {
			var log strings.Builder
			withFake(t, func(t *testing.T, f *fake, c *Client) {
				f.put(1)
				w := runWorker(t, c, WorkerConfig{}, tc.handler)
				time.Sleep(time.Second)
				_, err := w.end()
				require.NoError(t, err)
				calls := f.settlements()
				require.Len(t, calls, 1)
				require.Equal(t, tc.method, calls[0].method)
				if tc.check != nil {
					tc.check(t, calls[0].req)
				}
			}, WithLogger(slog.New(slog.NewTextHandler(&log, nil))))
			if strings.Contains(tc.name, "panic") {
				require.Contains(t, log.String(), "worker_test.go", "the log has the stack")
			}
			switch tc.method {
			case "retry", "dead-letter":
				require.Contains(t, log.String(), `level=WARN msg="handler failed"`)
				require.Contains(t, log.String(), "outcome=")
			case "complete":
				require.Regexp(t, `^.* msg="worker started" .*\n$`, log.String(), "success must not be logged")
			}
			if strings.HasPrefix(tc.name, "Reject") {
				require.Contains(t, log.String(), "reason_code=MALFORMED")
				require.Contains(t, log.String(), `error="downstream broken"`)
			}
		})
	}
}

// Rules: K7
func TestWorker_RejectedDeadLetterBecomesRetry(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.onSettle = func(_ context.Context, _ int, method string) (bool, error) {
			if method == "dead-letter" {
				return false, failure(t, codes.InvalidArgument, ReasonInvalidArgument, nil)
			}
			return true, nil
		}
		f.put(1)
		w := runWorker(t, c, WorkerConfig{}, func(context.Context, *Handle) error { return Reject("code", nil) })
		time.Sleep(time.Second)
		_, err := w.end()
		require.NoError(t, err)
		require.Len(t, f.seen("dead-letter"), 1)
		require.Len(t, f.seen("retry"), 1)
	})
}

// Rules: K7
func TestWorker_UnsettledClaimIsAbandoned(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.onSettle = func(context.Context, int, string) (bool, error) {
			return false, failure(t, codes.PermissionDenied, ReasonPermissionDenied, nil)
		}
		f.put(1)
		w := runWorker(t, c, WorkerConfig{}, func(context.Context, *Handle) error { return nil })
		time.Sleep(time.Minute)
		require.Empty(t, f.seen("renew"), "an abandoned claim must not be renewed")
		_, err := w.end()
		require.NoError(t, err)
	})
}

// Rules: K7
func TestWorker_StopWaitsEightyPercentThenReleasesTheRest(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.put(4)
		var interrupted atomic.Int64
		w := runWorker(t, c, WorkerConfig{Concurrency: 4, StopTimeout: 10 * time.Second}, func(ctx context.Context, h *Handle) error {
			switch h.Message().ID {
			case "m1": // finishes within the grace period
				time.Sleep(time.Minute + 7*time.Second)
				return nil
			case "m2": // fails when cancelled
				<-ctx.Done()
				interrupted.Store(int64(time.Since(f.began)))
				if !errors.Is(context.Cause(ctx), ErrStopped) {
					return errors.New("wrong cause")
				}
				return ctx.Err()
			case "m3": // succeeds when cancelled
				<-ctx.Done()
				return nil
			default: // requests a retry when cancelled
				<-ctx.Done()
				return RetryAfter(errors.New("checkpoint"), time.Second)
			}
		})
		time.Sleep(time.Minute)
		before := f.requested()
		f.put(1)
		took, err := w.end()
		require.NoError(t, err)
		require.Equal(t, 8*time.Second, took)
		require.Equal(t, time.Minute+8*time.Second, time.Duration(interrupted.Load()))
		after := f.requested()
		require.Equal(t, before, after, "no new claims")
		require.Len(t, f.ready, 1)

		outcomes := map[string]string{}
		for _, s := range f.settlements() {
			outcomes[s.req.(interface{ GetMessageId() string }).GetMessageId()] = s.method
		}
		require.Equal(t, map[string]string{"m1": "complete", "m2": "release", "m3": "complete", "m4": "retry"}, outcomes)
		require.Equal(t, time.Minute+7*time.Second, f.seen("complete")[0].at)
		require.NotEmpty(t, f.seen("renew"), "leases must be renewed during shutdown")
	})
}

// A graceful shutdown logs a summary, and one warning for each interrupted job. Panics are still logged.
//
// Rules: K7
func TestWorker_ShutdownLogsSummary(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.put(4)
		var log bytes.Buffer
		config := WorkerConfig{Concurrency: 4, StopTimeout: 10 * time.Second, Logger: slog.New(slog.NewTextHandler(&log, nil))}
		w := runWorker(t, c, config, func(ctx context.Context, h *Handle) error {
			<-ctx.Done()
			if h.Message().ID == "m1" {
				panic("handler bug")
			}
			if h.Message().ID == "m2" {
				time.Sleep(1500 * time.Millisecond) // fails after its message was released
			}
			return fmt.Errorf("query: %w", ctx.Err())
		})
		time.Sleep(time.Minute)
		_, err := w.end()
		require.NoError(t, err)
		require.Len(t, f.seen("release"), 3)
		var logged []string
		for line := range strings.Lines(log.String()) {
			if !strings.Contains(line, "handler bug") {
				_, line, _ = strings.Cut(line, "level=")
				logged = append(logged, strings.TrimSpace(line))
			}
		}
		require.Contains(t, log.String(), "handler bug")
		require.ElementsMatch(t, []string{
			`INFO msg="worker started" queue=q worker_id=w concurrency=4`,
			`INFO msg="worker stopping; waiting for handlers" queue=q handlers=4 wait=8s within=10s`,
			`WARN msg="releasing message: interrupted by shutdown" queue=q message_id=m2 attempt=1 ran=1m9s`,
			`WARN msg="releasing message: interrupted by shutdown" queue=q message_id=m3 attempt=1 ran=1m8s`,
			`WARN msg="releasing message: interrupted by shutdown" queue=q message_id=m4 attempt=1 ran=1m8s`,
			`INFO msg="worker stopped" queue=q released=3 took=9.5s`,
		}, logged)
	})
}

// Rules: K7
func TestWorker_ShutdownRespectsStopTimeout(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.put(3)
		unblock := make(chan struct{})
		w := runWorker(t, c, WorkerConfig{Concurrency: 3, StopTimeout: 10 * time.Second}, func(context.Context, *Handle) error {
			<-unblock // ignores its context
			return nil
		})
		time.Sleep(time.Minute)
		took, err := w.end()
		require.ErrorIs(t, err, ErrStopped)
		require.LessOrEqual(t, took, 10*time.Second)
		releases := f.seen("release")
		require.Len(t, releases, 3, "all messages must be released")
		require.Equal(t, time.Minute+9*time.Second, releases[0].at)
		close(unblock)
		synctest.Wait()
		require.Len(t, f.settlements(), 3, "late handler results must be ignored")
	})
	t.Run("unresponsive server", func(t *testing.T) {
		withFake(t, func(t *testing.T, f *fake, c *Client) {
			f.onSettle = func(ctx context.Context, _ int, _ string) (bool, error) {
				<-ctx.Done()
				return false, ctx.Err()
			}
			f.put(3)
			unblock := make(chan struct{})
			w := runWorker(t, c, WorkerConfig{Concurrency: 3, StopTimeout: 10 * time.Second}, func(ctx context.Context, h *Handle) error {
				if h.Message().ID != "m1" {
					<-unblock
				}
				<-ctx.Done()
				return ctx.Err()
			})
			time.Sleep(time.Minute)
			took, err := w.end()
			require.ErrorIs(t, err, ErrStopped)
			require.Equal(t, 10*time.Second, took)
			renewals := len(f.seen("renew"))
			time.Sleep(time.Minute)
			require.Len(t, f.seen("renew"), renewals, "an abandoned claim must not be renewed")
			close(unblock)
		})
	})
}

// Rules: K7
func TestWorker_FailedReleaseAbandonsClaim(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.onSettle = func(context.Context, int, string) (bool, error) {
			return false, failure(t, codes.PermissionDenied, ReasonPermissionDenied, nil)
		}
		f.put(1)
		unblock := make(chan struct{})
		w := runWorker(t, c, WorkerConfig{StopTimeout: time.Second}, func(context.Context, *Handle) error {
			<-unblock
			return nil
		})
		time.Sleep(time.Minute)
		_, err := w.end()
		require.ErrorIs(t, err, ErrStopped)
		renewals := len(f.seen("renew"))
		time.Sleep(time.Minute)
		require.Len(t, f.seen("renew"), renewals)
		close(unblock)
	})
}

// Rules: K7
func TestWorker_DeliveryDuringShutdownIsReleased(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		ctx, cancel := context.WithCancel(t.Context())
		var handled atomic.Bool
		w := NewWorker(c, WorkerConfig{Queue: "q"})
		r := newRun(w, w.config, nil, map[string]*route{"": {timeout: NoTimeout, handler: func(context.Context, *Handle) error {
			handled.Store(true)
			return nil
		}}})
		r.settleCtx, r.cancelSettleCtx = context.WithCancelCause(t.Context())
		r.handlerCtx, r.cancelHandlerCtx = context.WithCancelCause(t.Context())
		defer r.cancelSettleCtx(nil)
		defer r.cancelHandlerCtx(nil)
		f.put(1)
		h := claimN(t, c, 1)[0]
		cancel()
		r.startJobs(ctx, []*Handle{h})
		r.tasks.Wait()
		require.False(t, handled.Load())
		require.Len(t, f.seen("release"), 1)
	})
}

// Rules: K7
func TestWorker_PermanentClaimErrorEndsRun(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.onClaim = func(_ context.Context, n int, _ *queueboxv1.ClaimRequest) (*queueboxv1.ClaimResponse, error) {
			if n == 0 {
				return nil, failure(t, codes.Internal, ReasonInternal, nil)
			}
			return nil, failure(t, codes.PermissionDenied, ReasonPermissionDenied, nil)
		}
		w := runWorker(t, c, WorkerConfig{}, func(context.Context, *Handle) error { return nil })
		err := <-w.ended
		w.stop()
		var e *Error
		require.ErrorAs(t, err, &e)
		require.Equal(t, ReasonPermissionDenied, e.Reason)
		require.Len(t, f.seen("claim"), 2, "INTERNAL is retried but PERMISSION_DENIED is not")
	})
}

// Rules: K7
func TestWorker_TransientErrorsAreRetried(t *testing.T) {
	var healed atomic.Bool
	source := func(context.Context) (string, error) {
		if !healed.Load() {
			return "", errors.New("token temporarily unavailable")
		}
		return "token", nil
	}
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.onClaim = func(_ context.Context, n int, _ *queueboxv1.ClaimRequest) (*queueboxv1.ClaimResponse, error) {
			switch n {
			case 0:
				return nil, failure(t, codes.Internal, ReasonInternal, nil)
			case 1:
				return nil, failure(t, codes.ResourceExhausted, ReasonOverloaded, nil)
			default:
				return nil, nil
			}
		}
		f.put(1)
		w := runWorker(t, c, WorkerConfig{}, func(context.Context, *Handle) error { return nil })
		time.Sleep(time.Minute)
		healed.Store(true)
		time.Sleep(10 * time.Second)
		require.Len(t, f.seen("complete"), 1)
		_, err := w.end()
		require.NoError(t, err)
	}, WithToken(source))
}

// Rules: K8
func TestWorker_RedeliveryWaitsForPreviousHandler(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.onRenew = func(_ context.Context, _ int, req *queueboxv1.BatchRenewRequest) (*queueboxv1.BatchRenewResponse, error) {
			resp := &queueboxv1.BatchRenewResponse{}
			for _, i := range req.GetItems() {
				if i.GetClaimToken() == "t1" {
					resp.Results = append(resp.Results, lostItem(CauseLeaseExpired))
				} else {
					resp.Results = append(resp.Results, f.renewed(false))
				}
			}
			return resp, nil
		}
		var (
			mu     sync.Mutex
			active int
			tokens []string
		)
		f.put(1)
		w := runWorker(t, c, WorkerConfig{Concurrency: 3}, func(ctx context.Context, h *Handle) error {
			mu.Lock()
			active++
			require.Equal(t, 1, active, "one handler at a time")
			tokens = append(tokens, *h.token)
			mu.Unlock()
			if *h.token == "t1" {
				<-ctx.Done()
				time.Sleep(5 * time.Second) // simulate slow cleanup after the claim is lost
			}
			mu.Lock()
			active--
			mu.Unlock()
			return nil
		})
		time.Sleep(2 * time.Second) // the first renewal reports the lost claim
		f.putAgain("m1")            // redeliver to the same worker
		time.Sleep(20 * time.Second)
		_, err := w.end()
		require.NoError(t, err)
		require.Equal(t, []string{"t1", "t2"}, tokens)
		calls := f.settlements()
		require.Len(t, calls, 1)
		require.Equal(t, "t2", calls[0].req.(*queueboxv1.CompleteRequest).GetClaimToken())
		require.GreaterOrEqual(t, calls[0].at, 6*time.Second)
	})
}

// Rules: K8
func TestWorker_RedeliveryIsReleasedIfPreviousHandlerHangs(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.onRenew = func(_ context.Context, _ int, req *queueboxv1.BatchRenewRequest) (*queueboxv1.BatchRenewResponse, error) {
			resp := &queueboxv1.BatchRenewResponse{}
			for _, i := range req.GetItems() {
				if i.GetClaimToken() == "t1" {
					resp.Results = append(resp.Results, lostItem(CauseSuperseded))
				} else {
					resp.Results = append(resp.Results, f.renewed(false))
				}
			}
			return resp, nil
		}
		hung := make(chan struct{})
		var runs atomic.Int32
		f.put(1)
		// Use two workers: handlers for the same message must not overlap anywhere in one client
		// (K8).
		first := runWorker(t, c, WorkerConfig{WorkerID: "one", StopTimeout: time.Second}, func(context.Context, *Handle) error {
			runs.Add(1)
			<-hung
			return nil
		})
		time.Sleep(11 * time.Second)
		second := runWorker(t, c, WorkerConfig{WorkerID: "two", StopTimeout: time.Second}, func(context.Context, *Handle) error {
			runs.Add(1)
			return nil
		})
		f.putAgain("m1")
		time.Sleep(time.Minute)
		require.EqualValues(t, 1, runs.Load())
		releases := f.seen("release")
		require.Len(t, releases, 1)
		require.Equal(t, "t2", releases[0].req.(*queueboxv1.ReleaseRequest).GetClaimToken())
		require.EqualValues(t, 5000, releases[0].req.(*queueboxv1.ReleaseRequest).GetDelayMs())

		close(hung)
		synctest.Wait()
		f.putAgain("m1")
		time.Sleep(time.Second)
		require.EqualValues(t, 2, runs.Load(), "the message must run once the previous handler has returned")
		for _, w := range []*running{first, second} {
			_, err := w.end()
			require.NoError(t, err)
		}
	})
}

// Rules: K3
func TestWorker_LostClaimCancelsHandler(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.onRenew = func(context.Context, int, *queueboxv1.BatchRenewRequest) (*queueboxv1.BatchRenewResponse, error) {
			return &queueboxv1.BatchRenewResponse{Results: []*queueboxv1.RenewResult{lostItem(CauseSuperseded)}}, nil
		}
		cause := make(chan error, 1)
		f.put(1)
		w := runWorker(t, c, WorkerConfig{}, func(ctx context.Context, _ *Handle) error {
			<-ctx.Done()
			cause <- context.Cause(ctx)
			return nil // the worker must not send Complete, because the claim is lost
		})
		requireLost(t, <-cause, CauseSuperseded)
		_, err := w.end()
		require.NoError(t, err)
		require.Empty(t, f.settlements())
	})
}

func TestWorker_SurvivesAnOutage(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		var handled atomic.Int32
		w := runWorker(t, c, WorkerConfig{Concurrency: 2}, func(context.Context, *Handle) error {
			handled.Add(1)
			return nil
		})
		for range 5 {
			f.refuse.Store(true)
			f.disconnect()
			synctest.Wait() // let the fake notice the disconnect, so that it does not send on a dead stream
			f.put(2)
			time.Sleep(5 * time.Minute)
			f.refuse.Store(false)
			time.Sleep(5 * time.Second) // wait out the reconnect backoff and the claim backoff, each up to 2 s
		}
		require.EqualValues(t, 10, handled.Load())
		_, err := w.end()
		require.NoError(t, err)
	})
}

// Rules: K7
func TestWorker_PermanentErrorStopsEveryQueue(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.onClaim = func(_ context.Context, _ int, req *queueboxv1.ClaimRequest) (*queueboxv1.ClaimResponse, error) {
			if req.GetQueue() == "q" {
				return nil, nil
			}
			time.Sleep(time.Second)
			return nil, failure(t, codes.PermissionDenied, ReasonPermissionDenied, nil)
		}
		f.put(5)
		handler := func(ctx context.Context, _ *Job[string]) (any, error) {
			<-ctx.Done()
			return nil, ctx.Err()
		}
		w := NewWorker(c, WorkerConfig{})
		rawQueue(c).Handle(w, handler, WithConcurrency(3))
		NewResultQueue[string, any](c, "denied").Handle(w, handler)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		require.ErrorIs(t, w.Run(ctx), ErrPermissionDenied)
		require.Equal(t, 25*time.Second, time.Since(f.began))
		require.Len(t, f.seen("release"), 3)
	})
}

func TestWorker_RunRejectsInvalidConfiguration(t *testing.T) {
	withFake(t, func(t *testing.T, _ *fake, c *Client) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		q, handler := rawQueue(c), func(context.Context, *Job[string]) (any, error) { return nil, nil }
		for text, configure := range map[string]func(*Worker){
			"handler is missing": func(*Worker) {},
			`"q" is nil`:         func(w *Worker) { q.Handle(w, nil) },
			"more than one":      func(w *Worker) { q.Handle(w, handler); q.Handle(w, handler) },
			"middleware is nil":  func(w *Worker) { q.Handle(w, handler); w.Use(nil) },
			"concurrency is -1":  func(w *Worker) { q.Handle(w, handler, WithConcurrency(-1)) },
			"prefetch is -1":     func(w *Worker) { q.Handle(w, handler, WithPrefetch(-1)) },
			"lease_ms is -1s":    func(w *Worker) { q.Handle(w, handler, WithLease(-time.Second)) },
		} {
			w := NewWorker(c, WorkerConfig{})
			configure(w)
			require.ErrorContains(t, requireError(t, w.Run(ctx), ErrInvalidArgument), text)
		}
		require.ErrorIs(t, runRaw(ctx, NewWorker(c, WorkerConfig{Queue: "q"}), nil), ErrInvalidArgument)
	})
}

// Rules: K7
func TestWorker_ShutdownDoesNotWaitForConnection(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.refuse.Store(true)
		w := runWorker(t, c, WorkerConfig{}, func(context.Context, *Handle) error { return nil })
		time.Sleep(time.Minute)
		took, err := w.end()
		require.NoError(t, err)
		require.Less(t, took, time.Second, "only the last claim is repeated, without waiting")
	})
}

func TestWorker_SendsMaxBytes(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.put(1)
		w := runWorker(t, c, WorkerConfig{MaxBytes: 100}, func(context.Context, *Handle) error { return nil })
		time.Sleep(time.Second)
		require.EqualValues(t, 100, f.seen("claim")[0].req.(*queueboxv1.ClaimRequest).GetMaxBytes())
		_, err := w.end()
		require.NoError(t, err)
	})
}

// Rules: K7
func TestWorker_ReleaseAfterTheStopTimeoutDoesNotDelayRun(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.onSettle = func(context.Context, int, string) (bool, error) {
			return false, failure(t, codes.Unavailable, ReasonDraining, nil)
		}
		f.put(100)
		unblock := make(chan struct{})
		defer close(unblock)
		w := runWorker(t, c, WorkerConfig{Concurrency: 100, StopTimeout: time.Nanosecond}, func(context.Context, *Handle) error {
			<-unblock
			return nil
		})
		synctest.Wait()
		took, err := w.end()
		require.ErrorIs(t, err, ErrStopped)
		require.LessOrEqual(t, took, time.Nanosecond)
		time.Sleep(f.lease + leaseCallTimeout) // the late releases must end before the bubble does
	}, WithLogger(nil))
}

// Rules: K10
func TestWorker_TimeoutOverridesTheHandlersOwnSettlement(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.onSettle = func(_ context.Context, _ int, method string) (bool, error) {
			if method == "complete" {
				return false, failure(t, codes.ResourceExhausted, ReasonOverloaded, nil)
			}
			return true, nil
		}
		f.put(1)
		w := runWorker(t, c, WorkerConfig{HandlerTimeout: time.Second}, func(ctx context.Context, h *Handle) error {
			_, _ = h.Complete(ctx) // is refused until the timeout
			_, err := h.Release(ctx, 0)
			return err
		})
		time.Sleep(2 * time.Second)
		require.Len(t, f.seen("retry"), 1)
		require.Empty(t, f.seen("release"))
		_, err := w.end()
		require.NoError(t, err)
	})
}
