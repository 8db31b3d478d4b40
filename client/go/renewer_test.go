package queuebox

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// errDown simulates an unreachable server.
var errDown = status.Error(codes.Unavailable, "no connection")

// endOf waits until h's context is done and returns the time elapsed since began.
func endOf(h *Handle, began time.Time) time.Duration {
	<-h.Context().Done()
	return time.Since(began)
}

func requireLost(t *testing.T, err error, cause string) {
	t.Helper()
	require.ErrorIs(t, err, ErrClaimLost)
	var e *Error
	require.ErrorAs(t, err, &e)
	require.Equal(t, cause, e.Cause)
}

// Rules: K1
func TestRenewer_RenewsEveryThirdOfLease(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.put(1)
		h := claimN(t, c, 1)[0]
		time.Sleep(5 * time.Minute)
		require.NoError(t, h.Context().Err())

		renewals := f.seen("renew")
		last := renewals[0].at
		require.Equal(t, time.Second, last, "the first renewal subscribes to signals")
		for _, r := range renewals[1:] {
			require.GreaterOrEqual(t, r.at-last, 9*time.Second)
			require.LessOrEqual(t, r.at-last, 10*time.Second)
			last = r.at
		}
		require.GreaterOrEqual(t, len(renewals), 29)
		_, err := h.Complete(t.Context())
		require.NoError(t, err)
	})
}

// The server reports what is left after each slow write, and the client counts that from its request.
//
// Rules: K2
func TestRenewer_SlowDatabaseCostsNoClaim(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		const write = 3 * time.Second
		f.onClaim = func(context.Context, int, *queueboxv1.ClaimRequest) (*queueboxv1.ClaimResponse, error) {
			time.Sleep(write)
			return nil, nil
		}
		f.onRenew = func(context.Context, int, *queueboxv1.BatchRenewRequest) (*queueboxv1.BatchRenewResponse, error) {
			time.Sleep(write)
			return nil, nil
		}
		f.onSettle = func(context.Context, int, string) (bool, error) {
			time.Sleep(write)
			return true, nil
		}
		f.setLease(10*time.Second - write)
		f.put(1)
		h := claimN(t, c, 1)[0]
		time.Sleep(20 * time.Second)
		_, err := h.Complete(h.Context())
		require.NoError(t, err)
		require.Len(t, f.settlements(), 1)
	})
}

// Rules: R8
func TestRenewer_CappedLeaseTimesOutWithoutExtraRenewals(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		const limit = 42 * time.Second
		f.onRenew = func(context.Context, int, *queueboxv1.BatchRenewRequest) (*queueboxv1.BatchRenewResponse, error) {
			result := f.renewed(false)
			if r, left := result.GetRenewed(), (limit - time.Since(f.began)).Milliseconds(); left <= r.GetLeaseRemainingMs() {
				r.LeaseRemainingMs, r.LeaseCapped = left, true
			}
			return &queueboxv1.BatchRenewResponse{Results: []*queueboxv1.RenewResult{result}}, nil
		}
		f.put(1)
		h := claimN(t, c, 1)[0]
		require.InDelta(t, limit, endOf(h, f.began), float64(time.Millisecond))
		require.Len(t, f.seen("renew"), 5, "one renewal after 1 s, and then one every 9 to 10 s")
		requireLost(t, context.Cause(h.Context()), CauseAttemptTimedOut)
	})
}

// Rules: K1
func TestRenewer_RenewalsAreBatchedPerQueue(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		// Stagger the claims so that their first renewals are scheduled at different times.
		for range 5 {
			f.put(20)
			claimN(t, c, 20)
			time.Sleep(time.Second)
		}
		time.Sleep(2*time.Minute - 5*time.Second)
		renewals := f.seen("renew")
		require.LessOrEqual(t, len(renewals), 5+15, "expected each claim's first renewal, and then about one request per renewal interval")
		for _, r := range renewals[5:] {
			require.Len(t, r.req.(*queueboxv1.BatchRenewRequest).GetItems(), 100)
		}
	})
}

// Rules: K1
func TestRenewer_RenewalBatchLimit(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.put(2500)
		hs := claimN(t, c, 1000)
		hs = append(hs, claimN(t, c, 1000)...)
		hs = append(hs, claimN(t, c, 500)...)
		time.Sleep(10 * time.Second)
		renewed := map[string]bool{}
		for _, r := range f.seen("renew") {
			items := r.req.(*queueboxv1.BatchRenewRequest).GetItems()
			require.LessOrEqual(t, len(items), 1000)
			for _, i := range items {
				renewed[i.GetMessageId()] = true
				require.Zero(t, i.GetLeaseMs(), "renewals must reuse the previous lease duration")
			}
		}
		require.Len(t, renewed, 2500)
		for _, h := range hs {
			require.NoError(t, h.Context().Err())
		}
	})
}

// Rules: K1
func TestRenewer_HungRenewalDoesNotDelayOthers(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		hangs := make(chan struct{})
		f.onRenew = func(ctx context.Context, n int, _ *queueboxv1.BatchRenewRequest) (*queueboxv1.BatchRenewResponse, error) {
			if n == 0 {
				close(hangs)
				<-ctx.Done()
				return nil, ctx.Err()
			}
			return nil, nil
		}
		f.put(1)
		claimN(t, c, 1)
		<-hangs
		f.setLease(3 * time.Second)
		f.put(1)
		short := claimN(t, c, 1)[0] // needs renewal in 1 s, while the first BatchRenew is still hanging
		time.Sleep(4 * time.Second)
		require.NoError(t, short.Context().Err())
		renewals := f.seen("renew")
		require.Greater(t, len(renewals), 3)
		for _, r := range renewals[1:] {
			require.Len(t, r.req.(*queueboxv1.BatchRenewRequest).GetItems(), 1)
			require.Equal(t, "m2", r.req.(*queueboxv1.BatchRenewRequest).GetItems()[0].GetMessageId())
		}
	})
}

// Rules: K2
func TestRenewer_FirstDeadlineStartsAtTheRequest(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.onRenew = func(context.Context, int, *queueboxv1.BatchRenewRequest) (*queueboxv1.BatchRenewResponse, error) {
			return nil, errDown
		}
		f.put(1)
		h := claimN(t, c, 1)[0]
		require.Equal(t, 30*time.Second, endOf(h, f.began))
		requireLost(t, context.Cause(h.Context()), CauseLocalDeadline)
		require.Greater(t, len(f.seen("renew")), 5, "failed renewals must be retried")

		_, err := h.Complete(t.Context())
		requireLost(t, err, CauseLocalDeadline)
		require.Empty(t, f.settlements())
	})
}

// Rules: K2
func TestRenewer_DeadlineStartsAtRenewalSendTime(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		var sent time.Duration
		f.onRenew = func(_ context.Context, n int, _ *queueboxv1.BatchRenewRequest) (*queueboxv1.BatchRenewResponse, error) {
			if n >= 3 {
				return nil, errDown
			}
			sent = time.Since(f.began)
			time.Sleep(4 * time.Second) // a slow response must not extend the deadline
			return nil, nil
		}
		f.put(1)
		h := claimN(t, c, 1)[0]
		require.Equal(t, sent+30*time.Second, endOf(h, f.began))
		requireLost(t, context.Cause(h.Context()), CauseLocalDeadline)
	})
}

// Rules: K2
func TestRenewer_HandleExpiresIfServerHangs(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.onRenew = func(ctx context.Context, _ int, _ *queueboxv1.BatchRenewRequest) (*queueboxv1.BatchRenewResponse, error) {
			<-ctx.Done()
			return nil, ctx.Err()
		}
		f.put(1)
		h := claimN(t, c, 1)[0]
		require.Equal(t, 30*time.Second, endOf(h, f.began))
		require.GreaterOrEqual(t, len(f.seen("renew")), 3)
	})
}

// Rules: K2
func TestRenewer_ClaimSurvivesShortOutage(t *testing.T) {
	for _, failure := range []error{errDown, status.Error(codes.Internal, "broken"), status.Error(codes.Unauthenticated, "old token")} {
		t.Run(status.Code(failure).String(), func(t *testing.T) {
			withFake(t, func(t *testing.T, f *fake, c *Client) {
				f.onRenew = func(context.Context, int, *queueboxv1.BatchRenewRequest) (*queueboxv1.BatchRenewResponse, error) {
					if time.Since(f.began) < 25*time.Second {
						return nil, failure
					}
					return nil, nil
				}
				f.put(3)
				hs := claimN(t, c, 3)
				time.Sleep(2 * time.Minute)
				for _, h := range hs {
					_, err := h.Complete(t.Context())
					require.NoError(t, err)
				}
			})
		})
	}
}

// Rules: K2
func TestRenewer_ClaimSurvivesReconnects(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.put(1)
		h := claimN(t, c, 1)[0]
		for range 20 {
			time.Sleep(7 * time.Second)
			f.disconnect()
		}
		require.NoError(t, h.Context().Err())
	})
}

// Rules: K2
func TestRenewer_ItemErrorIsRetriedUntilDeadline(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.onRenew = func(_ context.Context, _ int, req *queueboxv1.BatchRenewRequest) (*queueboxv1.BatchRenewResponse, error) {
			resp := &queueboxv1.BatchRenewResponse{}
			for _, i := range req.GetItems() {
				result := f.renewed(false)
				if i.GetMessageId() == "m2" {
					result.Outcome = &queueboxv1.RenewResult_Error{Error: &queueboxv1.ItemError{
						Code: int32(codes.Unavailable), Reason: queueboxv1.ErrorReason_ERROR_REASON_STORAGE_UNAVAILABLE,
					}}
				}
				resp.Results = append(resp.Results, result)
			}
			return resp, nil
		}
		f.put(2)
		hs := claimN(t, c, 2)
		require.Equal(t, 30*time.Second, endOf(hs[1], f.began))
		requireLost(t, context.Cause(hs[1].Context()), CauseLocalDeadline)
		time.Sleep(time.Minute)
		require.NoError(t, hs[0].Context().Err())
	})
}

// Rules: K2
func TestRenewer_MismatchedResponseIsIgnored(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.onRenew = func(context.Context, int, *queueboxv1.BatchRenewRequest) (*queueboxv1.BatchRenewResponse, error) {
			return &queueboxv1.BatchRenewResponse{Results: []*queueboxv1.RenewResult{f.renewed(false)}}, nil
		}
		f.put(2)
		for _, h := range claimN(t, c, 2) {
			require.Equal(t, 30*time.Second, endOf(h, f.began))
		}
	})
}

// Rules: K2
func TestRenewer_ShorterLeaseShortensDeadline(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		var sent time.Duration
		f.onRenew = func(_ context.Context, n int, _ *queueboxv1.BatchRenewRequest) (*queueboxv1.BatchRenewResponse, error) {
			if n > 0 {
				return nil, errDown
			}
			sent = time.Since(f.began)
			f.setLease(6 * time.Second)
			return nil, nil
		}
		f.put(1)
		h := claimN(t, c, 1)[0]
		require.Equal(t, sent+6*time.Second, endOf(h, f.began))
	})
}

// Rules: K2
func TestRenewer_ReplayedClaimIsRenewedBeforeExpiry(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.setLease(3 * time.Second)
		f.put(1)
		hs, err := c.Claim(t.Context(), ClaimOptions{Queue: "q", Lease: 30 * time.Second})
		require.NoError(t, err)
		f.setLease(30 * time.Second)
		time.Sleep(time.Minute)
		require.NoError(t, hs[0].Context().Err())
		require.LessOrEqual(t, f.seen("renew")[0].at, time.Second)
	})
}

// Rules: K3
func TestRenewer_LostClaimCancelsWithin100Milliseconds(t *testing.T) {
	for _, cause := range []string{CauseLeaseExpired, CauseSuperseded, CauseRevoked, CauseCancelled, CauseNotClaimed} {
		t.Run(cause, func(t *testing.T) {
			withFake(t, func(t *testing.T, f *fake, c *Client) {
				var respondedAt time.Duration
				f.onRenew = func(_ context.Context, _ int, req *queueboxv1.BatchRenewRequest) (*queueboxv1.BatchRenewResponse, error) {
					respondedAt = time.Since(f.began)
					resp := &queueboxv1.BatchRenewResponse{}
					for _, i := range req.GetItems() {
						if i.GetMessageId() == "m2" {
							resp.Results = append(resp.Results, lostItem(cause))
						} else {
							resp.Results = append(resp.Results, f.renewed(false))
						}
					}
					return resp, nil
				}
				f.put(3)
				hs := claimN(t, c, 3)
				require.LessOrEqual(t, endOf(hs[1], f.began)-respondedAt, 100*time.Millisecond)
				requireLost(t, context.Cause(hs[1].Context()), cause)

				for _, err := range tryAllSettlements(t.Context(), hs[1]) {
					requireLost(t, err, cause)
				}
				require.Empty(t, f.settlements(), "no settlement is sent after the loss is known")
				time.Sleep(time.Minute)
				require.NoError(t, hs[0].Context().Err())
				require.NoError(t, hs[2].Context().Err())
				for _, r := range f.seen("renew")[1:] {
					require.Len(t, r.req.(*queueboxv1.BatchRenewRequest).GetItems(), 2, "a lost claim is not renewed")
				}
			})
		})
	}
}

// tryAllSettlements calls each settlement method and returns the errors.
func tryAllSettlements(ctx context.Context, h *Handle) []error {
	_, complete := h.Complete(ctx)
	_, retry := h.Retry(ctx, nil)
	_, deadLetter := h.DeadLetter(ctx, "code", errors.New("text"))
	_, release := h.Release(ctx, 0)
	return []error{complete, retry, deadLetter, release}
}

// Rules: K3
func TestRenewer_MissingOrSettledMessageLosesClaim(t *testing.T) {
	for _, reason := range []queueboxv1.ErrorReason{
		queueboxv1.ErrorReason_ERROR_REASON_MESSAGE_NOT_FOUND, queueboxv1.ErrorReason_ERROR_REASON_CLAIM_SETTLED,
	} {
		t.Run(reason.String(), func(t *testing.T) {
			withFake(t, func(t *testing.T, f *fake, c *Client) {
				f.onRenew = func(context.Context, int, *queueboxv1.BatchRenewRequest) (*queueboxv1.BatchRenewResponse, error) {
					return &queueboxv1.BatchRenewResponse{Results: []*queueboxv1.RenewResult{
						{Outcome: &queueboxv1.RenewResult_Error{Error: &queueboxv1.ItemError{Code: int32(codes.NotFound), Reason: reason}}},
					}}, nil
				}
				f.put(1)
				h := claimN(t, c, 1)[0]
				require.LessOrEqual(t, endOf(h, f.began), 10*time.Second)
				cause := context.Cause(h.Context())
				require.ErrorIs(t, cause, ErrClaimLost)
				var e *Error
				require.ErrorAs(t, cause, &e)
				require.Equal(t, reasonOf(reason), e.Reason)
			})
		})
	}
}

// Rules: R6
func TestRenewer_CancelRequestKeepsClaim(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.onRenew = func(_ context.Context, n int, _ *queueboxv1.BatchRenewRequest) (*queueboxv1.BatchRenewResponse, error) {
			return &queueboxv1.BatchRenewResponse{Results: []*queueboxv1.RenewResult{f.renewed(n > 0)}}, nil
		}
		f.put(1)
		h := claimN(t, c, 1)[0]
		select {
		case <-h.Context().Done():
		case <-time.After(20 * time.Second):
			require.Fail(t, "the second renewal did not deliver the cancellation request")
		}
		time.Sleep(time.Minute) // later renewal responses repeat the cancellation request
		require.ErrorIs(t, context.Cause(h.Context()), ErrCancelled)
		_, err := h.Complete(h.Context())
		require.NoError(t, err)
	})
}

func TestRenewer_CloseEndsHandlesAndRenewals(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.put(2)
		hs := claimN(t, c, 2)
		require.NoError(t, c.Close())
		for _, h := range hs {
			require.ErrorIs(t, context.Cause(h.Context()), ErrClosed)
		}
		_, err := hs[0].Complete(t.Context())
		require.ErrorIs(t, err, ErrClosed)
		_, err = c.Claim(t.Context(), ClaimOptions{Queue: "q"})
		require.ErrorIs(t, err, ErrClosed)
		_, err = c.Enqueue(t.Context(), "q", NewMessage{})
		require.ErrorIs(t, err, ErrClosed)
		require.NoError(t, c.Close(), "a second Close does nothing")
	})
}

func TestRenewer_ExitsWhenIdle(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.put(2)
		for _, h := range claimN(t, c, 2) {
			_, err := h.Complete(t.Context())
			require.NoError(t, err)
		}
		synctest.Wait()
		r := c.renewer("q")
		r.mu.Lock()
		defer r.mu.Unlock()
		require.False(t, r.running)
		require.Empty(t, r.handles)
	})
}

func TestHandle_ContextInheritsValuesButNotCancellation(t *testing.T) {
	type key struct{}
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.put(1)
		ctx, cancel := context.WithTimeout(context.WithValue(t.Context(), key{}, "value"), time.Second)
		hs, err := c.Claim(ctx, ClaimOptions{Queue: "q"})
		cancel()
		require.NoError(t, err)
		time.Sleep(time.Minute)
		require.NoError(t, hs[0].Context().Err())
		require.Equal(t, "value", hs[0].Context().Value(key{}))
		_, err = hs[0].Complete(t.Context())
		require.NoError(t, err)
		require.ErrorIs(t, context.Cause(hs[0].Context()), ErrAlreadySettled)
		require.NotErrorIs(t, context.Cause(hs[0].Context()), ErrClaimLost)
	})
}

// Handle.resume calls add after unlocking, so another goroutine can settle the handle first.
//
// Rules: K4
func TestRenewer_SettledHandleIsNotAddedAgain(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.onRenew = func(context.Context, int, *queueboxv1.BatchRenewRequest) (*queueboxv1.BatchRenewResponse, error) {
			time.Sleep(time.Second) // lets virtual time advance if the client renews in a loop
			return nil, nil
		}
		f.put(1)
		h := claimN(t, c, 1)[0]
		require.NoError(t, errorOf(h.Complete(t.Context())))
		h.renewer.add(h)
		time.Sleep(time.Minute)
		require.Empty(t, f.seen("renew"))
	})
}
