package client_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	queuebox "github.com/queuebox/queuebox/client/go"
	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/server"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/rawworker"
)

const hangTimeout = 30 * time.Second

func TestClient_WorkerSettlesEveryMessage(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	c := w.dial(t, w.addr)
	const n = 120
	ids := map[string]string{} // message ID to handler behavior
	for i := range n {
		behavior := []string{"complete", "retry", "panic", "reject", "own"}[i%5]
		m := queuebox.NewMessage{Payload: []byte(behavior), IdempotencyKey: fmt.Sprint(i), Attributes: map[string]string{"n": fmt.Sprint(i)}}
		first, err := c.Enqueue(t.Context(), "q", m)
		require.NoError(t, err)
		again, err := c.Enqueue(t.Context(), "q", m)
		require.NoError(t, err)
		require.Equal(t, queuebox.Enqueued{MessageID: first.MessageID, Duplicate: true}, again)
		ids[first.MessageID] = behavior
	}

	var runs atomic.Int32
	ctx, stop := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	worker := queuebox.NewWorker(c, queuebox.WorkerConfig{Concurrency: 8})
	go func() {
		ended <- rawworker.Run(ctx, worker, "q", func(ctx context.Context, h *queuebox.Handle) error {
			runs.Add(1)
			m := h.Message()
			switch behavior := string(m.Payload); {
			case behavior == "retry" && m.Attempt < 3:
				return errors.New("not yet")
			case behavior == "panic" && m.Attempt == 1:
				panic("first attempt")
			case behavior == "reject":
				return queuebox.Reject("MALFORMED", errors.New("cannot be read"))
			case behavior == "own":
				if err := h.SetResult([]byte("result")); err != nil {
					return err
				}
				_, err := h.Complete(ctx)
				return err
			default:
				return nil
			}
		})
	}()
	require.Eventually(t, func() bool {
		for id, behavior := range ids {
			state := w.message(t, id).GetState()
			if behavior == "reject" && state != queueboxv1.MessageState_MESSAGE_STATE_DEAD ||
				behavior != "reject" && state != queueboxv1.MessageState_MESSAGE_STATE_COMPLETED {
				return false
			}
		}
		return true
	}, hangTimeout, 50*time.Millisecond)
	stop()
	require.NoError(t, <-ended)

	require.EqualValues(t, n/5*(1+3+2+1+1), runs.Load(), "every delivery ran once")
	for id, behavior := range ids {
		m := w.message(t, id)
		switch behavior {
		case "retry":
			require.EqualValues(t, 3, m.GetAttempt())
			require.Equal(t, "not yet", m.GetLastError())
		case "panic":
			require.EqualValues(t, 2, m.GetAttempt())
			require.Regexp(t, `^panic: first attempt\n  at `, m.GetLastError())
		case "reject":
			require.Equal(t, "MALFORMED", m.GetReasonCode())
			require.Equal(t, "cannot be read", m.GetLastError())
		case "own":
			require.Equal(t, []byte("result"), m.GetResult())
		}
	}
}

// Rules: S7
func TestClient_NoLossOrDuplicationAcrossDisconnects(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	direct := w.dial(t, w.addr)
	c := w.dial(t, w.proxy.Addr())
	const n = 200
	ids := w.fill(t, direct, n)
	// Drop the connection between a commit and its response. Counting commits instead of using a
	// timer guarantees progress on a slow machine.
	var claims, settlements atomic.Int32
	onClaim := func(r storage.ClaimResult) {
		if len(r.Calls) > 0 && len(r.Calls[0].Messages) > 0 && claims.Add(1)%5 == 0 {
			w.proxy.Cut()
		}
	}
	onSettle := func(storage.SettleResult) {
		if settlements.Add(1)%7 == 0 {
			w.proxy.Cut()
		}
	}
	w.store.claimed.Store(&onClaim)
	w.store.settled.Store(&onSettle)

	var (
		mu   sync.Mutex
		runs = map[string]int{}
	)
	ctx, stop := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	worker := queuebox.NewWorker(c, queuebox.WorkerConfig{Concurrency: 4, Lease: time.Minute})
	go func() {
		ended <- rawworker.Run(ctx, worker, "q", func(_ context.Context, h *queuebox.Handle) error {
			mu.Lock()
			runs[h.Message().ID]++
			mu.Unlock()
			return nil
		})
	}()
	require.Eventually(t, func() bool {
		left, err := w.admin.ListMessages(t.Context(), &queueboxv1.ListMessagesRequest{
			Queue: "q", PageSize: 1, Filter: &queueboxv1.MessageFilter{
				States: []queueboxv1.MessageState{queueboxv1.MessageState_MESSAGE_STATE_PENDING, queueboxv1.MessageState_MESSAGE_STATE_PROCESSING},
			},
		})
		return err == nil && len(left.GetMessages()) == 0
	}, 2*hangTimeout, 50*time.Millisecond)
	stop()
	require.NoError(t, <-ended)
	for _, id := range ids {
		m := w.message(t, id)
		require.Equal(t, queueboxv1.MessageState_MESSAGE_STATE_COMPLETED, m.GetState())
		require.EqualValues(t, 1, m.GetAttempt(), "no claim was lost")
		require.Equal(t, 1, runs[id], "no handler ran twice")
	}
	require.Greater(t, w.proxy.Accepted(), 5, "the proxy must have forced reconnects")
}

// shorten expires leases directly in the database, without the client's knowledge.
func (w *fixture) shorten(t *testing.T, claims []storage.Claimed) {
	t.Helper()
	for _, c := range claims {
		_, err := w.store.Renew(t.Context(), storage.RenewParams{Items: []storage.Renewal{
			{Ref: c.Message.Ref, Token: c.Token, Lease: time.Millisecond, MaxLease: time.Hour},
		}})
		require.NoError(t, err)
	}
}

// Rules: S2
func TestClient_StaleSettlementIsRejected(t *testing.T) {
	w := newFixture(t)
	c := w.dial(t, w.addr)
	id := w.fill(t, c, 1)[0]
	w.store.onClaim(func(claims []storage.Claimed) { w.shorten(t, claims) })
	h := claimOne(t, c, time.Minute) // the client still expects a one-minute lease
	h2 := claimOne(t, c, time.Minute)
	_, err := h.Complete(t.Context())
	require.ErrorIs(t, err, queuebox.ErrClaimLost)
	var e *queuebox.Error
	require.ErrorAs(t, err, &e)
	require.Equal(t, queuebox.CauseSuperseded, e.Cause)
	require.ErrorIs(t, context.Cause(h.Context()), queuebox.ErrClaimLost)
	_, err = h2.Complete(t.Context())
	require.NoError(t, err)
	require.Equal(t, queueboxv1.MessageState_MESSAGE_STATE_COMPLETED, w.message(t, id).GetState())
}

// Rules: C13
func TestClient_ResponseAboveDefaultGRPCLimit(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	c := w.dial(t, w.addr)
	// 6 MiB exceeds gRPC's default 4 MiB limit but is still quick to store.
	payload := bytes.Repeat([]byte("0123456789abcdef"), 6<<20/16)
	_, err := c.Enqueue(t.Context(), "q", queuebox.NewMessage{Payload: payload})
	require.NoError(t, err)
	h := claimOne(t, c, time.Minute)
	require.True(t, bytes.Equal(payload, h.Message().Payload))
	_, err = h.Complete(t.Context())
	require.NoError(t, err)

	_, err = c.Enqueue(t.Context(), "q", queuebox.NewMessage{Payload: make([]byte, server.MaxPayloadLimit+1)})
	require.ErrorIs(t, err, queuebox.ErrPayloadTooLarge)
	require.LessOrEqual(t, server.MaxPayloadLimit+1<<20, queuebox.DefaultMaxResponseBytes, "the default limit must fit the largest possible response")
}

func TestClient_ServerErrorsAreTyped(t *testing.T) {
	w := newFixture(t)
	c := w.dial(t, w.addr)
	_, err := c.Enqueue(t.Context(), "", queuebox.NewMessage{})
	require.ErrorIs(t, err, queuebox.ErrInvalidArgument)
	var e *queuebox.Error
	require.ErrorAs(t, err, &e)
	require.Equal(t, queuebox.ReasonInvalidArgument, e.Reason)
	require.NotEmpty(t, e.Violations)
	require.Equal(t, "queue", e.Violations[0].Field)

	w.fill(t, c, 1)
	_, err = c.Claim(t.Context(), queuebox.ClaimOptions{Queue: "q", Lease: 1000 * time.Hour})
	require.ErrorIs(t, err, queuebox.ErrLeaseOutOfRange)
	_, err = c.Claim(t.Context(), queuebox.ClaimOptions{Queue: "q", Max: -1})
	require.ErrorIs(t, err, queuebox.ErrInvalidArgument)

	_, err = c.Enqueue(t.Context(), "q", queuebox.NewMessage{IdempotencyKey: "k", Payload: []byte("a")})
	require.NoError(t, err)
	_, err = c.Enqueue(t.Context(), "q", queuebox.NewMessage{IdempotencyKey: "k", Payload: []byte("b")})
	require.ErrorIs(t, err, queuebox.ErrIdempotencyKeyReused)

	// A rejected settlement leaves the handle usable.
	h := claimOne(t, c, time.Minute)
	_, err = h.DeadLetter(t.Context(), string(bytes.Repeat([]byte("x"), 256)), nil)
	require.ErrorIs(t, err, queuebox.ErrInvalidArgument)
	require.NoError(t, h.Context().Err())
	_, err = h.Complete(t.Context())
	require.NoError(t, err)
}
