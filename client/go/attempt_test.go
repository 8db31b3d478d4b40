package queuebox

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"reflect"
	"runtime"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// runFor runs a worker for d of virtual time.
func runFor(t *testing.T, d time.Duration, w *Worker, untyped ...Handler) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), d)
	defer cancel()
	require.NoError(t, runRaw(ctx, w, untyped...))
}

// runRaw runs w with the given handlers for queue "q".
func runRaw(ctx context.Context, w *Worker, handlers ...Handler) error {
	for _, handler := range handlers {
		w.subscriptions = append(w.subscriptions, subscription{queue: "q", handler: handler})
	}
	return w.Run(ctx)
}

func rawQueue(c *Client) *ResultQueue[string, any] {
	return NewResultQueue[string, any](c, "q").WithCodec(RawCodec{})
}

func requireRetry(t *testing.T, c call, text string) {
	t.Helper()
	require.Equal(t, "retry", c.method)
	require.Contains(t, c.req.(*queueboxv1.RetryRequest).GetError(), text)
}

// Rules: K10
func TestAttempt_TimeoutRetriesAHungHandler(t *testing.T) {
	for configured, want := range map[time.Duration]time.Duration{0: 30 * time.Minute, time.Minute: time.Minute} {
		withFake(t, func(t *testing.T, f *fake, c *Client) {
			f.put(2)
			w, cause := NewWorker(c, WorkerConfig{HandlerTimeout: min(configured, time.Second)}), error(nil)
			rawQueue(c).Handle(w, func(ctx context.Context, job *Job[string]) (any, error) {
				if job.ID == "m1" {
					time.Sleep(time.Hour)
					cause = context.Cause(ctx)
				}
				return "result", nil
			}, WithHandlerTimeout(configured))
			runFor(t, 2*time.Hour, w)
			require.ErrorIs(t, cause, ErrHandlerTimeout)
			calls := f.settlements()
			require.Len(t, calls, 2, "the late result must be discarded")
			requireRetry(t, calls[0], "timed out")
			require.Equal(t, want, calls[0].at)
			require.Equal(t, time.Hour, calls[1].at, "the hung handler must keep its slot")
		})
	}
}

// Rules: K10
func TestAttempt_EachMessageHasItsOwnTimeout(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.put(5)
		runFor(t, time.Hour, NewWorker(c, WorkerConfig{Queue: "q", HandlerTimeout: time.Minute}), func(ctx context.Context, h *Handle) error {
			time.Sleep(59 * time.Second)
			if id := h.Message().ID; id == "m3" || id == "m4" {
				<-ctx.Done()
			}
			return nil
		})
		require.Len(t, f.seen("retry"), 2)
		require.Len(t, f.seen("complete"), 3)
	})
}

// Rules: K10
func TestAttempt_TimeoutDuringATransactionRetriesAfterRollback(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.put(1)
		runFor(t, time.Hour, NewWorker(c, WorkerConfig{Queue: "q", HandlerTimeout: time.Second}), func(_ context.Context, h *Handle) error {
			claim, err := handleAPI{h}.Detach()
			time.Sleep(2 * time.Second)
			claim.Resume()
			time.Sleep(time.Minute)
			return err
		})
		calls := f.settlements()
		require.Len(t, calls, 1)
		requireRetry(t, calls[0], "timed out")
		require.Equal(t, 2*time.Second, calls[0].at)
	})
}

// Rules: K10
func TestAttempt_CancelEndsTheContextButKeepsTheClaim(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.onRenew = func(context.Context, int, *queueboxv1.BatchRenewRequest) (*queueboxv1.BatchRenewResponse, error) {
			return &queueboxv1.BatchRenewResponse{Results: []*queueboxv1.RenewResult{f.renewed(true)}}, nil
		}
		f.put(1)
		var cause error
		runFor(t, time.Hour, NewWorker(c, WorkerConfig{Queue: "q"}), func(ctx context.Context, _ *Handle) error {
			time.Sleep(5 * time.Minute)
			cause = context.Cause(ctx)
			return nil
		})
		require.ErrorIs(t, cause, ErrCancelled)
		require.Len(t, f.seen("complete"), 1)
	})
}

// Rules: K10
func TestAttempt_ContextOutlivesTheHandlersOwnSettlement(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.put(1)
		var err, lateFollowUp error
		runFor(t, time.Second, NewWorker(c, WorkerConfig{Queue: "q"}), func(ctx context.Context, h *Handle) error {
			err = errors.Join(errorOf(h.Complete(ctx)), errorOf(c.Enqueue(ctx, "q", NewMessage{})))
			lateFollowUp = rawQueue(c).FollowUp(h, "late")
			return nil
		})
		require.NoError(t, err)
		require.ErrorIs(t, lateFollowUp, ErrAlreadySettled)
	})
}

// faultyError is an error, Codec and Tracer that calls fail in the method with the given name.
type faultyError struct {
	RawCodec

	method string
	fail   func()
}

func (e *faultyError) enter(method string) {
	if method == e.method {
		e.fail()
	}
}

func (e *faultyError) Error() string               { e.enter("Error"); return "faulty" }
func (e *faultyError) Unwrap() error               { e.enter("Unwrap"); return nil }
func (e *faultyError) As(any) bool                 { e.enter("As"); return false }
func (e *faultyError) Marshal(any) ([]byte, error) { e.enter("Marshal"); return nil, nil }
func (e *faultyError) Unmarshal([]byte, any) error { e.enter("Unmarshal"); return nil }

func (e *faultyError) StartEnqueue(ctx context.Context, _ string, _ int) (context.Context, func(error)) {
	return e.StartProcess(ctx, nil)
}

func (e *faultyError) StartSettle(ctx context.Context, _ string, _ *Message) (context.Context, func(error)) {
	return e.StartProcess(ctx, nil)
}

func (e *faultyError) StartProcess(ctx context.Context, _ *Message) (context.Context, func(error)) {
	e.enter("Start")
	return ctx, func(error) { e.enter("End") }
}

func (e *faultyError) Inject(_ context.Context, m map[string]string) map[string]string {
	e.enter("Inject")
	return m
}

func TestAttempt_FailingApplicationCodeRetriesTheMessage(t *testing.T) {
	unprintable := &faultyError{method: "Error"}
	unprintable.fail = func() { panic(unprintable) }
	for text, fail := range map[string]func(){"panic: boom": func() { panic("boom") }, "Goexit": runtime.Goexit, "faultyError": unprintable.fail} {
		for _, method := range []string{"Error", "Unwrap", "As", "Marshal", "Unmarshal", "middleware"} {
			if method == "Marshal" && text != "Goexit" {
				continue // a panic only drops the result
			}
			t.Run(method+"/"+text, func(t *testing.T) {
				withFake(t, func(t *testing.T, f *fake, c *Client) {
					f.put(2)
					faulty, w := &faultyError{method: method, fail: fail}, NewWorker(c, WorkerConfig{})
					w.Use(func(next Handler) Handler {
						return func(ctx context.Context, h *Handle) error {
							faulty.enter("middleware")
							return errors.Join(next(ctx, h), faulty)
						}
					})
					rawQueue(c).WithCodec(faulty).Handle(w, func(context.Context, *Job[string]) (any, error) { return "result", nil })
					runFor(t, time.Second, w)
					require.Len(t, f.settlements(), 2)
					requireRetry(t, f.settlements()[1], text)
				}, WithLogger(nil))
			})
		}
	}
}

func TestAttempt_TypedNilErrorRetries(t *testing.T) {
	// Unlike the standard log handlers, this function does not recover from a panic in Error.
	options := &slog.HandlerOptions{ReplaceAttr: func(_ []string, a slog.Attr) slog.Attr {
		if err, ok := a.Value.Any().(error); ok {
			return slog.String(a.Key, err.Error())
		}
		return a
	}}
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.put(2)
		runFor(t, time.Second, NewWorker(c, WorkerConfig{Queue: "q"}), func(ctx context.Context, h *Handle) error {
			if h.Message().ID == "m1" {
				_, _ = h.Complete(ctx) // the error below is then only logged
			}
			return (*json.SyntaxError)(nil)
		})
		requireRetry(t, f.settlements()[1], "nil pointer")
	}, WithLogger(slog.New(slog.NewTextHandler(&logText{}, options))))
}

func TestAttempt_TracerPanicChangesNoOutcome(t *testing.T) {
	for _, method := range []string{"Start", "End", "Inject"} {
		withFake(t, func(t *testing.T, f *fake, c *Client) {
			f.put(1)
			runFor(t, time.Second, NewWorker(c, WorkerConfig{Queue: "q"}), func(ctx context.Context, h *Handle) error {
				return errors.Join(errorOf(rawQueue(c).Enqueue(ctx, "a")), rawQueue(c).FollowUp(h, "b"))
			})
			require.Len(t, f.seen("complete"), 1, method)
		}, WithTracer(&faultyError{method: method, fail: func() { panic("boom") }}), WithLogger(nil))
	}
}

func TestAttempt_NilResultIsNotStoredAndDecodeErrorIsNotLogged(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.putAgain("1") // the ID is also the payload
		f.putAgain("secret")
		var log logText
		w := NewWorker(c, WorkerConfig{Logger: slog.New(slog.NewTextHandler(&log, nil))})
		NewResultQueue[int, *int](c, "q").Handle(w, func(context.Context, *Job[int]) (*int, error) { return nil, nil })
		runFor(t, time.Second, w)
		require.Empty(t, f.seen("complete")[0].req.(*queueboxv1.CompleteRequest).GetResult())
		decoderText := f.seen("retry")[0].req.(*queueboxv1.RetryRequest).GetError()
		require.Zero(t, log.count(decoderText), "a decoder's error may quote the payload")
	})
}

func TestHandle_HidesItsTokenAndKeepsItsOwnMessage(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.put(1)
		h := claimN(t, c, 1)[0]
		h.Message().Queue, h.Message().ID = "other", "other"
		require.NoError(t, errorOf(h.Complete(t.Context())))
		req := f.seen("complete")[0].req.(*queueboxv1.CompleteRequest)
		require.Equal(t, []string{"q", "m1"}, []string{req.GetQueue(), req.GetMessageId()})
		require.NotContains(t, fmt.Sprintf("%+v %#v %+v", h, h, reflect.ValueOf(h).Elem()), req.GetClaimToken())
	})
}

func TestAttempt_ReturnAfterRollbackRetries(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.put(2)
		runFor(t, time.Second, NewWorker(c, WorkerConfig{Queue: "q"}), func(ctx context.Context, h *Handle) error {
			claim, err := handleAPI{h}.Detach()
			claim.Resume()
			if h.Message().ID == "m2" {
				time.Sleep(time.Millisecond) // the settlement of m1 may still be on its way
				_, err = h.Complete(ctx)
			}
			return err
		})
		calls := f.settlements()
		require.Len(t, calls, 2)
		requireRetry(t, calls[0], "rolled back")
		require.Equal(t, "complete", calls[1].method, "an explicit completion is still possible")
	})
}

// Rules: K7
func TestAttempt_LateRollbackDoesNotKeepTheLease(t *testing.T) {
	for name, handlerTime := range map[string]time.Duration{"after the handler returned": 0, "after shutdown": time.Hour} {
		withFake(t, func(t *testing.T, f *fake, c *Client) {
			f.put(1)
			ctx, stop := context.WithCancel(t.Context())
			defer stop()
			_ = runRaw(ctx, NewWorker(c, WorkerConfig{Queue: "q", StopTimeout: time.Second}), func(_ context.Context, h *Handle) error {
				claim, err := handleAPI{h}.Detach()
				time.AfterFunc(2*time.Second, claim.Resume)
				stop()
				time.Sleep(handlerTime)
				return err
			})
			time.Sleep(2 * time.Hour)
			require.Empty(t, f.seen("renew", "complete"), name)
		})
	}
}

func TestAttempt_RefusedResultIsDroppedEvenAfterALostResponse(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.onSettle = func(ctx context.Context, n int, _ string) (bool, error) {
			if n == 2 {
				return true, nil
			}
			if n == 0 {
				<-ctx.Done()
				return false, ctx.Err()
			}
			return false, failure(t, codes.InvalidArgument, ReasonPayloadTooLarge, nil)
		}
		f.put(1)
		w := NewWorker(c, WorkerConfig{})
		rawQueue(c).Handle(w, func(context.Context, *Job[string]) (any, error) { return "result", nil })
		runFor(t, time.Hour, w)
		require.Len(t, f.settlements(), 3)
		require.Len(t, f.seen("complete"), 3)
		last := f.seen("complete")[2].req.(*queueboxv1.CompleteRequest)
		require.Empty(t, last.GetResult())
		require.Contains(t, last.GetResultError(), "PAYLOAD_TOO_LARGE")
	})
}

func TestAttempt_TransientRefusalOfAFollowUpIsRetried(t *testing.T) {
	for _, reason := range []Reason{ReasonQueueFull, "QUEUE_LIMIT"} {
		withFake(t, func(t *testing.T, f *fake, c *Client) {
			f.onSettle = func(_ context.Context, _ int, method string) (bool, error) {
				if method != "complete" {
					return true, nil
				}
				return false, failure(t, codes.ResourceExhausted, reason, nil)
			}
			f.put(1)
			runFor(t, time.Hour, NewWorker(c, WorkerConfig{}), func(_ context.Context, h *Handle) error {
				return rawQueue(c).FollowUp(h, "next")
			})
			require.Len(t, f.settlements(), 1+roomRetries+1)
			requireRetry(t, f.settlements()[1+roomRetries], string(reason))
		})
	}
}

// Rules: K7
func TestAttempt_ShutdownReleasesAClaimInTransit(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.onClaim = func(ctx context.Context, n int, req *queueboxv1.ClaimRequest) (*queueboxv1.ClaimResponse, error) {
			if n > 0 {
				return nil, nil
			}
			_, _ = f.Claim(ctx, req)
			<-ctx.Done()
			return nil, ctx.Err()
		}
		f.put(1)
		runFor(t, time.Second, NewWorker(c, WorkerConfig{Queue: "q"}), func(context.Context, *Handle) error { return nil })
		require.Len(t, f.seen("release"), 1)
	})
}

func TestWorker_CloseDuringBackoffIsAnError(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.onClaim = func(context.Context, int, *queueboxv1.ClaimRequest) (*queueboxv1.ClaimResponse, error) {
			return nil, failure(t, codes.Internal, ReasonInternal, nil)
		}
		time.AfterFunc(time.Millisecond, func() { _ = c.Close() })
		err := runRaw(t.Context(), NewWorker(c, WorkerConfig{Queue: "q"}), func(context.Context, *Handle) error { return nil })
		require.ErrorIs(t, err, ErrClosed)
	})
}

// gRPC reports HTTP status 404, which a proxy may send during a deployment, as UNIMPLEMENTED.
//
// Rules: K7
func TestAttempt_WorkerOutlivesAMissingProxyRoute(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.onClaim = func(_ context.Context, n int, _ *queueboxv1.ClaimRequest) (*queueboxv1.ClaimResponse, error) {
			if n < 3 {
				return nil, status.Error(codes.Unimplemented, "404 (Not Found)")
			}
			return nil, nil
		}
		f.onSettle = func(_ context.Context, n int, _ string) (bool, error) {
			if n == 0 {
				return false, status.Error(codes.Unimplemented, "404 (Not Found)")
			}
			return true, nil
		}
		f.put(1)
		runFor(t, time.Minute, NewWorker(c, WorkerConfig{Queue: "q"}), func(context.Context, *Handle) error { return nil })
		require.Len(t, f.seen("complete"), 2)
	})
}

func TestAttempt_HandlerWithoutAResultStoresNone(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.put(2)
		w := NewWorker(c, WorkerConfig{})
		NewQueue[string](c, "plain").WithCodec(RawCodec{}).Handle(w, func(context.Context, *Job[string]) error {
			time.Sleep(time.Second)
			return nil
		})
		NewResultQueue[string, struct{}](c, "empty").WithCodec(RawCodec{}).Handle(w, func(context.Context, *Job[string]) (struct{}, error) {
			time.Sleep(time.Second)
			return struct{}{}, nil
		})
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		require.NoError(t, w.Run(ctx))
		require.Len(t, f.seen("complete"), 2)
		for _, c := range f.seen("complete") {
			require.Empty(t, c.req.(*queueboxv1.CompleteRequest).GetResult())
			require.Empty(t, c.req.(*queueboxv1.CompleteRequest).GetResultError())
		}
	})
}

// Rules: S20
func TestWorker_SnoozeAlwaysHasADelay(t *testing.T) {
	for _, delay := range []time.Duration{-time.Second, 0, time.Nanosecond} {
		withFake(t, func(t *testing.T, f *fake, c *Client) {
			f.put(1)
			w := runWorker(t, c, WorkerConfig{}, func(context.Context, *Handle) error { return Snooze(delay) })
			time.Sleep(time.Second)
			_, err := w.end()
			require.NoError(t, err)

			releases := f.seen("release")
			require.Len(t, releases, 1)
			require.EqualValues(t, 1, releases[0].req.(*queueboxv1.ReleaseRequest).GetDelayMs(), "%v", delay)
		})
	}
}
