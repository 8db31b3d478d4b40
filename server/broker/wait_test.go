package broker

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/internal/broker/dispatch"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/faults"
	"github.com/queuebox/queuebox/test/testutil/need"
)

type waitReply struct {
	WaitResult
	err error
}

func targetOf(ref storage.Ref) Target { return Target{Queue: "q", MessageID: wireid.Message(ref)} }

// startWait calls WaitMessage in a synctest bubble and returns once the call is blocked.
func (h *harness) startWait(ctx context.Context, c Caller, t Target) <-chan waitReply {
	reply := make(chan waitReply, 1)
	go func() {
		res, err := h.WaitMessage(ctx, c, t, time.Hour)
		res.Ref, res.Now = storage.Ref{}, time.Time{}
		reply <- waitReply{res, err}
	}()
	synctest.Wait()
	return reply
}

// awaitDatabaseTick spins until the database clock has advanced by more than a millisecond. SQLite
// uses the real clock, even in a synctest bubble.
func (h *harness) awaitDatabaseTick() {
	began, err := h.faults.Now(h.t.Context())
	for now := began; err == nil && now.Sub(began) <= time.Millisecond; {
		now, err = h.faults.Now(h.t.Context())
	}
	require.NoError(h.t, err)
}

func TestM3WaitEnds(t *testing.T) {
	type scene struct {
		*harness
		ref    storage.Ref
		revoke func()
	}
	for name, tt := range map[string]struct {
		event  func(context.Context, scene) error
		within time.Duration // in virtual time
		want   WaitResult
		reason Reason
	}{
		"completion after a retry": {
			event: func(_ context.Context, s scene) error {
				require.NoError(s.t, s.apply(Settlement{Queue: "q", Claim: RefOf(s.take()), Action: storage.ActionRetry, HasDelay: true, Error: "first"}))
				synctest.Wait()
				return s.apply(Settlement{Queue: "q", Claim: RefOf(s.take()), Action: storage.ActionComplete, Result: []byte("42")})
			},
			want: WaitResult{State: storage.StateCompleted, Result: []byte("42")},
		},
		"cancel": {
			event: func(ctx context.Context, s scene) error { return errorOf(s.Cancel(ctx, Caller{}, targetOf(s.ref))) },
			want:  WaitResult{State: storage.StateCancelled},
		},
		"sweep": {
			event: func(ctx context.Context, s scene) error {
				for range 2 {
					require.NoError(s.t, errorOf(s.Claim(ctx, Caller{}, ClaimRequest{Queue: "q", Lease: time.Millisecond, Wait: time.Minute})))
					s.awaitDatabaseTick()
				}
				return nil
			},
			within: 2 * time.Second, want: WaitResult{State: storage.StateDead, DeadReason: storage.DeadReasonLeaseExpired},
		},
		"timeout before the deadline": {
			event: func(ctx context.Context, s scene) error {
				return errorOf(s.Claim(ctx, Caller{}, ClaimRequest{Queue: "q"}))
			},
			within: 10*time.Second - dispatch.MinDeadline, want: WaitResult{State: storage.StateProcessing},
		},
		"purge": {
			event: func(ctx context.Context, s scene) error {
				return errorOf(s.Purge(ctx, Caller{}, BulkRequest{Queue: "q", Filter: Filter{MessageIDs: []string{wireid.Message(s.ref)}}}))
			},
			within: time.Second, reason: ReasonMessageNotFound,
		},
		"retention ends before the poll": {
			event: func(ctx context.Context, s scene) error {
				item := storage.Settlement{Ref: s.ref, Token: s.take().Token, Action: storage.ActionDeadLetter}
				require.NoError(s.t, errorOf(s.faults.Settle(ctx, storage.SettleParams{Items: []storage.Settlement{item}})))
				s.awaitDatabaseTick()
				spec := QueueSpec{Name: "q", Settings: storage.QueueSettings{DeadRetention: time.Millisecond}}
				return errorOf(s.UpdateQueue(ctx, Caller{}, spec, []string{"dead_retention_ms"}))
			},
			within: time.Second, reason: ReasonMessageNotFound,
		},
		"queue deleted by another replica": {
			event: func(ctx context.Context, s scene) error {
				s.faults.Inject(faults.ClearDeleted, faults.Fault{Refuse: true})
				return errorOf(s.faults.DeleteQueue(ctx, "q", true))
			},
			within: 2 * time.Second, reason: ReasonMessageNotFound,
		},
		"outage": {
			event: func(_ context.Context, s scene) error {
				s.faults.Inject(faults.Unfinished, faults.Fault{Refuse: true})
				return nil
			},
			within: time.Second, reason: ReasonStorageUnavailable,
		},
		"drain":      {event: func(_ context.Context, s scene) error { s.Drain(); return nil }, reason: ReasonDraining},
		"revocation": {event: func(_ context.Context, s scene) error { s.revoke(); return nil }, reason: ReasonUnauthenticated},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				h := newHarness(t, func(c *Config) { c.QueueDefaults.MaxAttempts = 2 })
				h.add(1)
				credential, revoke := context.WithCancel(t.Context())
				defer revoke()
				ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
				defer cancel()
				producer := &auth.Principal{Name: "p", Grants: []auth.Grant{{Role: auth.Producer, Pattern: "q"}}, Revoked: credential}
				s := scene{h, h.snapshot()[0].Ref, revoke}
				reply := h.startWait(ctx, Caller{Principal: producer}, targetOf(s.ref))
				require.NoError(t, tt.event(ctx, s))
				began := time.Now()
				got := <-reply
				require.LessOrEqual(t, time.Since(began), tt.within)
				if tt.reason != "" {
					_ = requireReason(t, got.err, tt.reason)
				} else {
					require.Equal(t, waitReply{WaitResult: tt.want}, got)
				}
				require.Empty(t, h.env.finishes.byRef)
			})
		})
	}
}

func errorOf[T any](_ T, err error) error { return err }

func TestM3WaitersShareOnePoll(t *testing.T) {
	need.Slow(t, "starts 1,000 calls")
	synctest.Test(t, func(t *testing.T) {
		h := newHarness(t)
		h.add(1000)
		time.Sleep(1500 * time.Millisecond)
		require.Zero(t, h.faults.Calls(faults.Unfinished), "polls without waiters")
		ms, _, err := h.ListMessages(t.Context(), Caller{}, ListRequest{Queue: "q", Page: Page{Size: 1000}})
		require.NoError(t, err)
		for _, m := range ms {
			h.startWait(t.Context(), Caller{}, targetOf(m.Ref))
		}
		time.Sleep(3 * time.Second)
		require.Equal(t, 3, h.faults.Calls(faults.Unfinished))
		require.Equal(t, 1000, h.faults.Calls(faults.GetMessage))
	})
}

func TestM3WaiterLimits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h, ctx := newHarness(t, func(c *Config) { c.MaxWaiters = 2 }), t.Context()
		h.add(1)
		target, limited := targetOf(h.snapshot()[0].Ref), Caller{Principal: auth.Unrestricted("p")}
		limited.Principal.Limits.Waiters = 1
		first := h.startWait(ctx, limited, target)
		_ = requireReason(t, (<-h.startWait(ctx, limited, target)).err, ReasonPrincipalLimit)
		_ = requireReason(t, (<-h.startWait(ctx, Caller{}, target)).err, ReasonTooManyWaiters)

		held := h.take() // workers have the other half of the limit
		go func() { _, _ = h.Claim(ctx, Caller{}, ClaimRequest{Queue: "q", Wait: time.Minute}) }()
		synctest.Wait()
		_ = requireReason(t, errorOf(h.Claim(ctx, Caller{}, ClaimRequest{Queue: "q"})), ReasonTooManyWaiters)

		require.NoError(t, h.apply(complete(held)))
		require.NoError(t, (<-first).err)
		require.NoError(t, (<-h.startWait(ctx, limited, target)).err)
	})
}

// A committed message is ingested by the lookup itself, so an unknown key is not worth waiting for.
func TestM3WaitForUnknownKeyFailsAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h, began := newHarness(t), time.Now()
		h.add(1)
		reply := <-h.startWait(t.Context(), Caller{}, Target{Queue: "q", IdempotencyKey: "unknown"})
		_ = requireReason(t, reply.err, ReasonMessageNotFound)
		require.Less(t, time.Since(began), time.Second)
	})
}

func TestM4RescheduleWakesWaitingClaim(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHarness(t)
		require.NoError(t, errorOf(h.EnqueueOne(t.Context(), Caller{}, NewMessage{Queue: "q", Delay: time.Hour})))
		claimed := make(chan storage.Claimed)
		go func() { claimed <- h.take() }()
		time.Sleep(3333 * time.Millisecond) // ends between two polls
		began := time.Now()
		pending := BulkRequest{Queue: "q", Filter: Filter{States: []storage.State{storage.StatePending}}}
		require.NoError(t, errorOf(h.Reschedule(t.Context(), Caller{}, RescheduleRequest{BulkRequest: pending})))
		<-claimed
		require.Zero(t, time.Since(began), "the claim must not wait for a poll")
	})
}

func TestInvalidWaitAndRescheduleRequests(t *testing.T) {
	h := newHarness(t)
	wait := func(target Target, d time.Duration) error {
		return errorOf(h.WaitMessage(t.Context(), Caller{}, target, d))
	}
	reschedule := func(f Filter, d time.Duration, at time.Time) error {
		return errorOf(h.Reschedule(t.Context(), Caller{}, RescheduleRequest{BulkRequest{Queue: "q", Filter: f}, d, at}))
	}
	for field, err := range map[string]error{
		"message_id":        wait(Target{Queue: "q"}, 0),
		"idempotency_key":   wait(Target{Queue: "q", MessageID: "m", IdempotencyKey: "k"}, 0),
		"wait_ms":           wait(Target{Queue: "q", IdempotencyKey: "k"}, -1),
		"filter":            reschedule(Filter{}, 0, time.Time{}),
		"filter.states[0]":  reschedule(Filter{States: []storage.State{storage.StateDead}}, 0, time.Time{}),
		"filter.attributes": reschedule(Filter{Attributes: map[string]string{"a": "\x00"}}, 0, time.Time{}),
		"delay_ms":          reschedule(Filter{WorkerID: "w"}, -1, time.Time{}),
		"available_time":    reschedule(Filter{WorkerID: "w"}, 1, time.Now()),
	} {
		require.Equal(t, field, requireReason(t, err, ReasonInvalidArgument).Field)
	}
}
