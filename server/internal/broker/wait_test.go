package broker_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/admin"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker"
	"github.com/queuebox/queuebox/server/internal/broker/dispatch"
	"github.com/queuebox/queuebox/server/internal/replica/replicatest"
	"github.com/queuebox/queuebox/server/options"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/faults"
	"github.com/queuebox/queuebox/test/testutil/need"
)

type waitReply struct {
	broker.WaitResult
	err error
}

func targetOf(ref storage.Ref) api.Target {
	return api.Target{Queue: "q", MessageID: wireid.Message(ref)}
}

// startWait calls WaitMessage in a synctest bubble and returns once the call is blocked.
func startWait(ctx context.Context, h *replicatest.Replica, c access.Caller, t api.Target) <-chan waitReply {
	reply := make(chan waitReply, 1)
	go func() {
		res, err := h.WaitMessage(ctx, c, t, time.Hour)
		outcome := broker.WaitResult{State: res.State, Result: res.Result, DeadReason: res.DeadReason}
		reply <- waitReply{outcome, err}
	}()
	synctest.Wait()
	return reply
}

// awaitDatabaseTick spins until the database clock has advanced by more than a millisecond. SQLite
// uses the real clock, even in a synctest bubble.
func awaitDatabaseTick(h *replicatest.Replica) {
	began, err := h.Store.Now(h.T.Context())
	for now := began; err == nil && now.Sub(began) <= time.Millisecond; {
		now, err = h.Store.Now(h.T.Context())
	}
	require.NoError(h.T, err)
}

func TestWait_Ends(t *testing.T) {
	type scene struct {
		*replicatest.Replica
		ref    storage.Ref
		revoke func()
	}
	for name, tt := range map[string]struct {
		event  func(context.Context, scene) error
		within time.Duration // in virtual time
		want   broker.WaitResult
		reason api.Reason
	}{
		"completion after a retry": {
			event: func(_ context.Context, s scene) error {
				require.NoError(s.T, s.Apply(broker.Settlement{Queue: "q", Claim: api.RefOf(s.Take()), Action: storage.ActionRetry, HasDelay: true, Error: "first"}))
				synctest.Wait()
				return s.Apply(broker.Settlement{Queue: "q", Claim: api.RefOf(s.Take()), Action: storage.ActionComplete, Result: []byte("42")})
			},
			want: broker.WaitResult{State: storage.StateCompleted, Result: []byte("42")},
		},
		"cancel": {
			event: func(ctx context.Context, s scene) error {
				return replicatest.ErrorOf(s.Cancel(ctx, access.Caller{}, targetOf(s.ref)))
			},
			want: broker.WaitResult{State: storage.StateCancelled},
		},
		"sweep": {
			event: func(ctx context.Context, s scene) error {
				for range 2 {
					require.NoError(s.T, replicatest.ErrorOf(s.Claim(ctx, access.Caller{}, broker.ClaimRequest{Queue: "q", Lease: time.Millisecond, Wait: time.Minute})))
					awaitDatabaseTick(s.Replica)
				}
				return nil
			},
			within: 2 * time.Second, want: broker.WaitResult{State: storage.StateDead, DeadReason: storage.DeadReasonLeaseExpired},
		},
		"timeout before the deadline": {
			event: func(ctx context.Context, s scene) error {
				return replicatest.ErrorOf(s.Claim(ctx, access.Caller{}, broker.ClaimRequest{Queue: "q"}))
			},
			within: 10*time.Second - dispatch.MinDeadline, want: broker.WaitResult{State: storage.StateProcessing},
		},
		"purge": {
			event: func(ctx context.Context, s scene) error {
				return replicatest.ErrorOf(s.Purge(ctx, access.Caller{}, admin.BulkRequest{Queue: "q", Filter: api.Filter{MessageIDs: []string{wireid.Message(s.ref)}}}))
			},
			within: time.Second, reason: api.ReasonMessageNotFound,
		},
		"retention ends before the poll": {
			event: func(ctx context.Context, s scene) error {
				item := storage.Settlement{Ref: s.ref, Token: s.Take().Token, Action: storage.ActionDeadLetter}
				require.NoError(s.T, replicatest.ErrorOf(s.Store.Settle(ctx, storage.SettleParams{Items: []storage.Settlement{item}})))
				awaitDatabaseTick(s.Replica)
				spec := api.QueueSpec{Name: "q", Settings: api.Settings{DeadRetention: new(time.Millisecond)}}
				return replicatest.ErrorOf(s.UpdateQueue(ctx, access.Caller{}, spec))
			},
			within: time.Second, reason: api.ReasonMessageNotFound,
		},
		"queue deleted by another replica": {
			event: func(ctx context.Context, s scene) error {
				s.Store.Inject(faults.ClearDeleted, faults.Fault{Refuse: true})
				return replicatest.ErrorOf(s.Store.DeleteQueue(ctx, "q", true))
			},
			within: 2 * time.Second, reason: api.ReasonMessageNotFound,
		},
		"outage": {
			event: func(_ context.Context, s scene) error {
				s.Store.Inject(faults.Unfinished, faults.Fault{Refuse: true})
				return nil
			},
			within: time.Second, reason: api.ReasonStorageUnavailable,
		},
		"drain":      {event: func(_ context.Context, s scene) error { s.Drain(); return nil }, reason: api.ReasonDraining},
		"revocation": {event: func(_ context.Context, s scene) error { s.revoke(); return nil }, reason: api.ReasonUnauthenticated},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				h := replicatest.New(t, func(c *options.Options) { c.QueueDefaults.MaxAttempts = 2 })
				h.Add(1)
				credential, revoke := context.WithCancel(t.Context())
				defer revoke()
				ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
				defer cancel()
				producer := &auth.Principal{Name: "p", Grants: []auth.Grant{{Role: auth.Producer, Pattern: "q"}}, Revoked: credential}
				s := scene{h, h.Snapshot()[0].Ref, revoke}
				reply := startWait(ctx, h, access.Caller{Principal: producer}, targetOf(s.ref))
				require.NoError(t, tt.event(ctx, s))
				began := time.Now()
				got := <-reply
				require.LessOrEqual(t, time.Since(began), tt.within)
				if tt.reason != "" {
					_ = replicatest.RequireReason(t, got.err, tt.reason)
				} else {
					require.Equal(t, waitReply{WaitResult: tt.want}, got)
				}
				require.Zero(t, h.AwaitedMessages())
			})
		})
	}
}

func TestWait_ReportsAnAttemptThatFailedOnAnotherReplica(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := replicatest.New(t)
		h.Add(1)
		m := h.Take()
		reply := make(chan waitReply, 1)
		go func() {
			res, err := h.WaitMessage(t.Context(), access.Caller{}, targetOf(m.Message.Ref), 5*time.Second)
			reply <- waitReply{res, err}
		}()
		synctest.Wait()
		item := storage.Settlement{Ref: m.Message.Ref, Token: m.Token, Action: storage.ActionRetry, Error: "no stock"}
		_, err := h.Store.Settle(t.Context(), storage.SettleParams{Items: []storage.Settlement{item}})
		require.NoError(t, err)

		got := <-reply
		require.NoError(t, got.err)
		require.Equal(t, storage.StatePending, got.State)
		require.Equal(t, "no stock", got.LastError)
	})
}

func TestWait_RefusedRowYieldsToALaterMessageWithItsKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := replicatest.New(t)
		h.Fill("q", 0)
		synctest.Wait() // the replica's first ingestion would accept the row
		h.Refuse("q", 1)
		target := api.Target{Queue: "q", IdempotencyKey: "k1"}
		res, err := h.WaitMessage(t.Context(), access.Caller{}, target, 0)
		require.NoError(t, err)
		require.True(t, res.Refused)
		_, err = h.Resolve(t.Context(), access.Caller{}, target)
		require.Contains(t, replicatest.RequireReason(t, err, api.ReasonMessageNotFound).Message, res.LastError)

		stranger := &auth.Principal{Name: "p", Grants: []auth.Grant{{Role: auth.Producer, Pattern: "other"}}}
		_, err = h.WaitMessage(t.Context(), access.Caller{Principal: stranger}, target, 0)
		_ = replicatest.RequireReason(t, err, api.ReasonPermissionDenied)

		h.Commit("q", 1)
		res, err = h.WaitMessage(t.Context(), access.Caller{}, target, 0)
		require.NoError(t, err)
		require.Equal(t, storage.StatePending, res.State)
	})
}

func TestWait_WaitersShareOnePoll(t *testing.T) {
	need.Slow(t, "starts 1,000 calls")
	synctest.Test(t, func(t *testing.T) {
		h := replicatest.New(t)
		h.Add(1000)
		time.Sleep(1500 * time.Millisecond)
		require.Zero(t, h.Store.Calls(faults.Unfinished), "polls without waiters")
		ms, _, err := h.ListMessages(t.Context(), access.Caller{}, admin.ListRequest{Queue: "q", Page: api.Page{Size: 1000}})
		require.NoError(t, err)
		for _, m := range ms {
			startWait(t.Context(), h, access.Caller{}, targetOf(m.Ref))
		}
		time.Sleep(3 * time.Second)
		require.Equal(t, 3, h.Store.Calls(faults.Unfinished))
		require.Equal(t, 1000, h.Store.Calls(faults.GetMessage))
	})
}

func TestWait_WaiterLimits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h, ctx := replicatest.New(t, func(c *options.Options) { c.MaxWaiters = 2 }), t.Context()
		h.Add(1)
		target, limited := targetOf(h.Snapshot()[0].Ref), access.Caller{Principal: auth.Unrestricted("p")}
		limited.Principal.Limits.Waiters = 1
		first := startWait(ctx, h, limited, target)
		_ = replicatest.RequireReason(t, (<-startWait(ctx, h, limited, target)).err, api.ReasonPrincipalLimit)
		_ = replicatest.RequireReason(t, (<-startWait(ctx, h, access.Caller{}, target)).err, api.ReasonOverloaded)

		held := h.Take() // workers have the other half of the limit
		go func() { _, _ = h.Claim(ctx, access.Caller{}, broker.ClaimRequest{Queue: "q", Wait: time.Minute}) }()
		synctest.Wait()
		_ = replicatest.RequireReason(t, replicatest.ErrorOf(h.Claim(ctx, access.Caller{}, broker.ClaimRequest{Queue: "q"})), api.ReasonOverloaded)

		require.NoError(t, h.Apply(replicatest.Complete(held)))
		require.NoError(t, (<-first).err)
		require.NoError(t, (<-startWait(ctx, h, limited, target)).err)
	})
}

// A committed message is ingested by the lookup itself, so an unknown key is not worth waiting for.
func TestWait_ForUnknownKeyFailsAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h, began := replicatest.New(t), time.Now()
		h.Add(1)
		reply := <-startWait(t.Context(), h, access.Caller{}, api.Target{Queue: "q", IdempotencyKey: "unknown"})
		_ = replicatest.RequireReason(t, reply.err, api.ReasonMessageNotFound)
		require.Less(t, time.Since(began), time.Second)
	})
}

func TestWait_RescheduleWakesWaitingClaim(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := replicatest.New(t)
		require.NoError(t, replicatest.ErrorOf(h.EnqueueOne(t.Context(), access.Caller{}, storage.NewMessage{Queue: "q", Delay: time.Hour})))
		claimed := make(chan storage.Claimed)
		go func() { claimed <- h.Take() }()
		time.Sleep(3333 * time.Millisecond) // ends between two polls
		began := time.Now()
		pending := admin.BulkRequest{Queue: "q", Filter: api.Filter{States: []storage.State{storage.StatePending}}, All: true}
		require.NoError(t, replicatest.ErrorOf(h.Reschedule(t.Context(), access.Caller{}, admin.RescheduleRequest{BulkRequest: pending, AllowEarlier: true})))
		<-claimed
		require.Zero(t, time.Since(began), "the claim must not wait for a poll")
	})
}

func TestWait_InvalidWaitAndRescheduleRequests(t *testing.T) {
	h := replicatest.New(t)
	wait := func(target api.Target, d time.Duration) error {
		return replicatest.ErrorOf(h.WaitMessage(t.Context(), access.Caller{}, target, d))
	}
	reschedule := func(f api.Filter, d time.Duration, at time.Time) error {
		return replicatest.ErrorOf(h.Reschedule(t.Context(), access.Caller{}, admin.RescheduleRequest{BulkRequest: admin.BulkRequest{Queue: "q", Filter: f}, Delay: d, AvailableTime: at}))
	}
	for field, err := range map[string]error{
		"message_id":        wait(api.Target{Queue: "q"}, 0),
		"idempotency_key":   wait(api.Target{Queue: "q", MessageID: "m", IdempotencyKey: "k"}, 0),
		"wait_ms":           wait(api.Target{Queue: "q", IdempotencyKey: "k"}, -1),
		"filter":            reschedule(api.Filter{}, 0, time.Time{}),
		"filter.states[0]":  reschedule(api.Filter{States: []storage.State{storage.StateDead}}, 0, time.Time{}),
		"filter.attributes": reschedule(api.Filter{Attributes: map[string]string{"a": "\x00"}}, 0, time.Time{}),
		"delay_ms":          reschedule(api.Filter{WorkerID: "w"}, -1, time.Time{}),
		"available_time":    reschedule(api.Filter{WorkerID: "w"}, 1, time.Now()),
	} {
		require.Equal(t, field, replicatest.RequireReason(t, err, api.ReasonInvalidArgument).Field)
	}
}
