package queuebox

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// Rules: K4
func TestSettle_RenewalStopsBeforeTheSettlementIsSent(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.onSettle = func(ctx context.Context, n int, _ string) (bool, error) {
			if n < 2 {
				<-ctx.Done() // hang past the next renewal time
				return false, ctx.Err()
			}
			return true, nil
		}
		f.put(1)
		h := claimN(t, c, 1)[0]
		time.Sleep(15 * time.Second)
		before := len(f.seen("renew"))
		_, err := h.Complete(t.Context())
		require.NoError(t, err)
		time.Sleep(time.Minute)
		require.Len(t, f.seen("renew"), before)
		require.Len(t, f.seen("complete"), 3)
	})
}

// Rules: S12
func TestSettle_LateRenewalResponseIsIgnored(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		sent := make(chan struct{})
		settled := make(chan struct{})
		f.onRenew = func(_ context.Context, _ int, _ *queueboxv1.BatchRenewRequest) (*queueboxv1.BatchRenewResponse, error) {
			close(sent)
			<-settled
			return &queueboxv1.BatchRenewResponse{Results: []*queueboxv1.RenewResult{lostItem(CauseNotClaimed)}}, nil
		}
		f.put(1)
		h := claimN(t, c, 1)[0]
		<-sent
		f.onSettle = func(context.Context, int, string) (bool, error) {
			close(settled)
			time.Sleep(time.Millisecond) // let the client process the renewal response
			require.NoError(t, h.Context().Err(), "a late renewal response must not end the claim")
			return true, nil
		}
		_, err := h.Complete(t.Context())
		require.NoError(t, err)
		require.ErrorIs(t, context.Cause(h.Context()), ErrAlreadySettled)
	})
}

func TestSettle_SecondSettlementFailsLocally(t *testing.T) {
	methods := map[string]func(context.Context, *Handle) error{
		"complete": func(ctx context.Context, h *Handle) error { _, err := h.Complete(ctx); return err },
		"retry":    func(ctx context.Context, h *Handle) error { _, err := h.Retry(ctx, nil); return err },
		"dead-letter": func(ctx context.Context, h *Handle) error {
			_, err := h.DeadLetter(ctx, "c", errors.New("e"))
			return err
		},
		"release": func(ctx context.Context, h *Handle) error { _, err := h.Release(ctx, 0); return err },
	}
	for name, first := range methods {
		t.Run(name, func(t *testing.T) {
			withFake(t, func(t *testing.T, f *fake, c *Client) {
				f.put(1)
				h := claimN(t, c, 1)[0]
				require.NoError(t, first(t.Context(), h))
				for _, err := range tryAllSettlements(t.Context(), h) {
					require.ErrorIs(t, err, ErrAlreadySettled)
				}
				calls := f.settlements()
				require.Len(t, calls, 1)
				require.Equal(t, name, calls[0].method)
			})
		})
	}
}

func TestSettle_OnlyOneConcurrentSettlementIsSent(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.put(1)
		h := claimN(t, c, 1)[0]
		responses := make(chan error, 20)
		for range 20 {
			go func() {
				_, err := h.Complete(t.Context())
				responses <- err
			}()
		}
		won := 0
		for range 20 {
			if err := <-responses; err == nil {
				won++
			} else {
				require.ErrorIs(t, err, ErrAlreadySettled)
			}
		}
		require.Equal(t, 1, won)
		require.Len(t, f.settlements(), 1)
	})
}

// Rules: S5
func TestSettle_LostResponseIsRetriedWithSameToken(t *testing.T) {
	for name, lose := range map[string]func(f *fake, ctx context.Context) error{
		"unavailable": func(*fake, context.Context) error { return errDown },
		"connection":  func(f *fake, _ context.Context) error { f.disconnect(); return errDown },
		"internal":    func(*fake, context.Context) error { return status.Error(codes.Internal, "broken") },
		"no response": func(_ *fake, ctx context.Context) error { <-ctx.Done(); return ctx.Err() },
	} {
		t.Run(name, func(t *testing.T) {
			withFake(t, func(t *testing.T, f *fake, c *Client) {
				f.onSettle = func(ctx context.Context, n int, _ string) (bool, error) {
					if n < 3 {
						return true, lose(f, ctx) // commit, but lose the response
					}
					return true, nil
				}
				f.setLease(time.Minute)
				f.put(1)
				h := claimN(t, c, 1)[0]
				settled, err := h.Complete(t.Context())
				require.NoError(t, err)
				require.True(t, settled.AlreadySettled)
				require.Equal(t, OutcomeCompleted, settled.Outcome)
				calls := f.settlements()
				require.GreaterOrEqual(t, len(calls), 4)
				for _, call := range calls {
					require.Equal(t, "t1", call.req.(*queueboxv1.CompleteRequest).GetClaimToken())
				}
			})
		})
	}
}

// Rules: S5
func TestSettle_OutcomeUnknownAtLocalDeadline(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.onSettle = func(context.Context, int, string) (bool, error) { return false, errDown }
		f.put(1)
		h := claimN(t, c, 1)[0]
		_, err := h.Complete(t.Context())
		require.ErrorIs(t, err, ErrOutcomeUnknown)
		require.ErrorIs(t, err, ErrUnavailable)
		require.NotErrorIs(t, err, ErrClaimLost, "it may have been written")
		calls := f.settlements()
		last := calls[len(calls)-1].at
		// The client treats the lease as expired after 30 s and starts no request after that.
		// gRPC's automatic retries of the last request add less than a second.
		require.LessOrEqual(t, last, 31*time.Second)
		require.Greater(t, last, 20*time.Second, "retries must continue until the deadline")
		require.ErrorIs(t, context.Cause(h.Context()), ErrOutcomeUnknown)
	})
}

// Rules: S5
func TestSettle_ContextDeadlineStopsRetries(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.onSettle = func(context.Context, int, string) (bool, error) { return false, errDown }
		f.put(1)
		h := claimN(t, c, 1)[0]
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		_, err := h.Complete(ctx)
		require.ErrorIs(t, err, ErrOutcomeUnknown)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.LessOrEqual(t, time.Since(f.began), 2*time.Second)
	})
}

// pastDeadline is a context whose timer has not fired yet.
type pastDeadline struct{ context.Context } //nolint:containedctx // it is a context

func (pastDeadline) Deadline() (time.Time, bool) { return time.Unix(0, 0), true }

// Rules: K4
func TestSettle_EndedContextStillSettles(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.onSettle = func(_ context.Context, n int, _ string) (bool, error) {
			if n == 0 {
				return false, status.Error(codes.Unavailable, "restarting")
			}
			return true, nil
		}
		cancelled, cancel := context.WithCancel(t.Context())
		cancel()
		timedOut, cancel := context.WithTimeout(t.Context(), 0)
		defer cancel()
		for _, ctx := range []context.Context{cancelled, timedOut, pastDeadline{t.Context()}} {
			f.put(4)
			hs := claimN(t, c, 4)
			_, err := hs[0].Complete(ctx)
			require.NoError(t, err)
			_, err = hs[1].Retry(ctx, ctx.Err())
			require.NoError(t, err)
			_, err = hs[2].DeadLetter(ctx, "late", nil)
			require.NoError(t, err)
			_, err = hs[3].Release(ctx, 0)
			require.NoError(t, err)
		}
		require.Len(t, f.settlements(), 3*4+4, "the first request of each kind is repeated")
	})
}

func TestSettle_LeaseLimitsACallWithAnEndedContext(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.onSettle = func(context.Context, int, string) (bool, error) {
			return false, status.Error(codes.Unavailable, "down")
		}
		f.put(1)
		h := claimN(t, c, 1)[0]
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		_, err := h.Complete(ctx)
		require.ErrorIs(t, err, ErrOutcomeUnknown)
		require.LessOrEqual(t, time.Since(f.began), f.lease+leaseCallTimeout, "the last request may begin just before the expiry")
		require.Empty(t, f.seen("renew"))
	})
}

func TestSettle_RejectionKeepsHandleUsable(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.onSettle = func(_ context.Context, _ int, method string) (bool, error) {
			switch method {
			case "dead-letter":
				return false, failure(t, codes.InvalidArgument, ReasonInvalidArgument, nil)
			case "complete":
				return false, failure(t, codes.AlreadyExists, ReasonIdempotencyKeyReused, nil)
			}
			return true, nil
		}
		f.put(1)
		h := claimN(t, c, 1)[0]
		_, err := h.DeadLetter(t.Context(), strings.Repeat("x", 256), nil)
		require.ErrorIs(t, err, ErrInvalidArgument)
		require.NoError(t, h.SetFollowUps(FollowUp{NewMessage: NewMessage{IdempotencyKey: "taken"}}))
		_, err = h.Complete(t.Context())
		var e *Error
		require.ErrorAs(t, err, &e)
		require.Equal(t, ReasonIdempotencyKeyReused, e.Reason, "S10: nothing changed")
		time.Sleep(time.Minute)
		require.NoError(t, h.Context().Err(), "renewal must resume after a rejected settlement")
		_, err = h.Retry(t.Context(), nil)
		require.NoError(t, err)
	})
}

func TestSettle_RejectionAfterLostResponseIsUnknown(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.onSettle = func(_ context.Context, n int, _ string) (bool, error) {
			if n < 3 { // exhaust gRPC's own retries
				return true, errDown
			}
			return false, failure(t, codes.PermissionDenied, ReasonPermissionDenied, nil)
		}
		f.put(1)
		h := claimN(t, c, 1)[0]
		_, err := h.Complete(t.Context())
		require.ErrorIs(t, err, ErrOutcomeUnknown)
		_, err = h.Retry(t.Context(), nil)
		require.ErrorIs(t, err, ErrOutcomeUnknown, "no other settlement is allowed after an unknown outcome")
		require.Empty(t, f.seen("retry"))
	})
}

// Rules: S6
func TestSettle_ConflictReportsRecordedOutcome(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.onSettle = func(context.Context, int, string) (bool, error) {
			return false, failure(t, codes.FailedPrecondition, ReasonClaimSettled, map[string]string{"outcome": "RETRIED"})
		}
		f.put(1)
		_, err := claimN(t, c, 1)[0].Complete(t.Context())
		require.ErrorIs(t, err, ErrClaimSettled)
		var e *Error
		require.ErrorAs(t, err, &e)
		require.Equal(t, OutcomeRetried, e.Outcome)
		require.Equal(t, codes.FailedPrecondition, status.Code(err))
		require.Len(t, f.settlements(), 1)
	})
}

// Rules: S8
func TestSettle_LostClaimIsNotRetried(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.onSettle = func(context.Context, int, string) (bool, error) {
			return false, failure(t, codes.FailedPrecondition, ReasonClaimLost, map[string]string{"cause": CauseSuperseded})
		}
		f.put(1)
		h := claimN(t, c, 1)[0]
		_, err := h.Complete(t.Context())
		requireLost(t, err, CauseSuperseded)
		requireLost(t, context.Cause(h.Context()), CauseSuperseded)
		requireLost(t, errorOf(h.Complete(h.Context())), CauseSuperseded)
		require.Len(t, f.settlements(), 1)
	})
}

// Rules: S3
func TestSettle_SettlementRequestFields(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.put(6)
		hs := claimN(t, c, 6)
		ctx := t.Context()
		require.NoError(t, hs[0].SetResult([]byte("out")))
		require.NoError(t, hs[0].SetFollowUps(
			FollowUp{NewMessage: NewMessage{Payload: []byte("a"), OrderingKey: "o", IdempotencyKey: "i", Delay: time.Second}},
			FollowUp{Queue: "other", NewMessage: NewMessage{Priority: 3}},
		))
		_, err := hs[0].Complete(ctx)
		require.NoError(t, err)
		for i, o := range []error{errors.New("no\xff"), RetryAfter(nil, 1500*time.Microsecond), RetryAfter(nil, 0)} {
			_, err = hs[1+i].Retry(ctx, o)
			require.NoError(t, err)
		}
		_, err = hs[4].DeadLetter(ctx, "code", errors.New("text"))
		require.NoError(t, err)
		_, err = hs[5].Release(ctx, time.Second)
		require.NoError(t, err)

		require.Equal(t, []byte("out"), f.seen("complete")[0].req.(*queueboxv1.CompleteRequest).GetResult())
		follow := f.seen("complete")[0].req.(*queueboxv1.CompleteRequest).GetFollowUps()
		require.Len(t, follow, 2)
		require.True(t, proto.Equal(follow[0], &queueboxv1.EnqueueRequest{
			Queue: hs[0].Message().Queue, Payload: []byte("a"), OrderingKey: "o", IdempotencyKey: "i", DelayMs: 1000,
		}))
		require.True(t, proto.Equal(follow[1], &queueboxv1.EnqueueRequest{Queue: "other", Priority: 3}))
		retries := f.seen("retry")
		policy, rounded, noDelay := retries[0].req.(*queueboxv1.RetryRequest), retries[1].req.(*queueboxv1.RetryRequest), retries[2].req.(*queueboxv1.RetryRequest)
		require.Nil(t, policy.DelayMs, "a zero delay must select the queue's policy")
		require.Equal(t, "no\uFFFD", policy.GetError())
		require.EqualValues(t, 2, rounded.GetDelayMs())
		require.NotNil(t, noDelay.DelayMs)
		require.Zero(t, noDelay.GetDelayMs())
		dead := f.seen("dead-letter")[0].req.(*queueboxv1.DeadLetterRequest)
		require.Equal(t, "code", dead.GetReasonCode())
		require.Equal(t, "text", dead.GetError())
		require.EqualValues(t, 1000, f.seen("release")[0].req.(*queueboxv1.ReleaseRequest).GetDelayMs())
	})
}

// Rules: K2
func TestSettle_SuspendedProcessDoesNotSettleExpiredClaim(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.put(1)
		h := claimN(t, c, 1)[0]
		synctest.Wait()
		// Simulate a suspended process: move the lease deadline to now without waking the renewer.
		h.renewer.mu.Lock()
		h.deadline = time.Now()
		h.renewer.mu.Unlock()
		_, err := h.Complete(t.Context())
		requireLost(t, err, CauseLocalDeadline)
		require.Empty(t, f.settlements())
		requireLost(t, context.Cause(h.Context()), CauseLocalDeadline)
	})
}

func TestSettle_EmptyResultIsNotASuccess(t *testing.T) {
	require.Error(t, checkResults([]*settlement{{}}, []*queueboxv1.SettleResult{{}}))
}
