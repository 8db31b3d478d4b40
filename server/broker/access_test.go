package broker

import (
	"context"
	"encoding/hex"
	"fmt"
	"reflect"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/faults"
)

// principal returns a Caller with the given name and grants.
func (h *harness) principal(name string, grants ...string) Caller {
	h.t.Helper()
	p := &auth.Principal{Name: name, Grants: make([]auth.Grant, len(grants))}
	for i, g := range grants {
		require.NoError(h.t, p.Grants[i].UnmarshalText([]byte(g)))
	}
	return Caller{Principal: p}
}

// openPipeAs is like openPipe, for the given caller.
func openPipeAs[R any](t *testing.T, c Caller, run func(context.Context, Caller, Stream[R]) error) *pipe[R] {
	t.Helper()
	return openPipe(t, func(ctx context.Context, _ Caller, s Stream[R]) error { return run(ctx, c, s) })
}

// startClaim starts a claim request that waits on queue "q", and returns a channel for its error.
func (h *harness) startClaim(ctx context.Context, c Caller) <-chan error {
	done := make(chan error, 1)
	go func() {
		_, err := h.Claim(ctx, c, ClaimRequest{Queue: "q", Wait: time.Hour})
		done <- err
	}()
	return done
}

func longWaits(c *Config) { c.MaxWait, c.QueueDefaults.DefaultLease = time.Hour, time.Hour }

// requireEnds waits for a call to fail with the given reason.
func requireEnds(t *testing.T, done <-chan error, want Reason) *Error {
	t.Helper()
	select {
	case err := <-done:
		return requireReason(t, err, want)
	case <-time.After(time.Minute):
		require.FailNow(t, "the call is still running")
		return nil
	}
}

func TestA5AccessControlFailsClosed(t *testing.T) {
	h, ctx := newHarness(t, func(c *Config) { c.RequirePrincipal = true }), t.Context()
	admin := Caller{Principal: auth.Unrestricted("app")}
	_, err := h.EnqueueOne(ctx, admin, NewMessage{Queue: "q"})
	require.NoError(t, err)

	_, err = h.EnqueueOne(ctx, Caller{}, NewMessage{Queue: "q"})
	_ = requireReason(t, err, ReasonUnauthenticated)
	_, err = h.Info(ctx, Caller{})
	_ = requireReason(t, err, ReasonUnauthenticated)
	_ = requireReason(t, h.Work(ctx, Caller{}, nil), ReasonUnauthenticated)
	_, err = h.Info(ctx, h.principal("no grants"))
	_ = requireReason(t, err, ReasonPermissionDenied)
	_, err = h.Enqueue(ctx, h.principal("no grants"), nil)
	_ = requireReason(t, err, ReasonPermissionDenied)

	// An operation that omits the call to begin cannot reach a queue.
	for _, c := range []Caller{{}, admin} {
		_, _, err = h.env.resolver(c).find(ctx, "q")
		_ = requireReason(t, err, ReasonInternal)
	}
}

func TestA5OneDeniedMessageRejectsTheEnqueue(t *testing.T) {
	h := newHarness(t)
	_, err := h.Enqueue(t.Context(), h.principal("p", "producer:q"), []NewMessage{{Queue: "q"}, {Queue: "other"}})
	require.Equal(t, "requests[1].queue", requireReason(t, err, ReasonPermissionDenied).Field)
	require.Zero(t, h.faults.Calls(faults.GetQueue)+h.faults.Calls(faults.CreateQueue)+h.faults.Calls(faults.Enqueue))
}

func TestA5EachItemIsAuthorized(t *testing.T) {
	h, ctx := newHarness(t, longWaits), t.Context()
	c := h.principal("w", "worker:q", "producer:next")
	_, err := h.EnqueueOne(ctx, Caller{}, NewMessage{Queue: "other"})
	require.NoError(t, err)
	claimed, err := h.Claim(ctx, Caller{}, ClaimRequest{Queue: "other"})
	require.NoError(t, err)
	stolen := RefOf(claimed.Messages[0])
	before, err := h.GetMessage(ctx, Caller{}, "other", stolen.MessageID, true)
	require.NoError(t, err)

	work := openPipeAs(t, c, h.Work)
	work.requests <- &WorkRequest{Start: &WorkStart{Queue: "q"}}
	for _, settle := range []func([]Settlement) []Settled{
		func(ss []Settlement) []Settled {
			res, err := h.Settle(ctx, c, ss)
			require.NoError(t, err)
			return res.Items
		},
		func(ss []Settlement) []Settled {
			return work.roundTrip(&WorkRequest{Sequence: 1, Settlements: ss}).Settled
		},
	} {
		h.add(1)
		m, forged := h.take(), claimed.Messages[0]
		forged.Message.Ref.QueueID = m.Message.Ref.QueueID
		items := settle([]Settlement{
			{Queue: "other", Claim: stolen, Action: storage.ActionComplete},
			complete(claimed.Messages[0]),
			complete(forged),
			complete(m, NewMessage{Queue: "next"}, NewMessage{Queue: "q"}), // a worker is not a producer
			complete(m, NewMessage{Queue: "missing"}),
			complete(m, NewMessage{Queue: "next"}),
		})
		for i, want := range []Reason{ReasonPermissionDenied, ReasonMessageNotFound, ReasonMessageNotFound, ReasonPermissionDenied, ReasonPermissionDenied} {
			_ = requireReason(t, items[i].Err, want)
		}
		require.Contains(t, AsError(items[3].Err).Field, "[3].complete.follow_ups[1].queue")
		require.NoError(t, items[5].Err)
		require.Equal(t, storage.ItemApplied, items[5].Status)
	}
	heartbeat := openPipeAs(t, c, h.Heartbeat)
	for i, queue := range []string{"q", "other"} {
		resp := heartbeat.roundTrip(&HeartbeatRequest{Sequence: 1, Queue: queue, Renewals: []Renewal{{Claim: stolen}}})
		_ = requireReason(t, resp.Renewed.Items[0].Err, []Reason{ReasonMessageNotFound, ReasonPermissionDenied}[i])
	}

	after, err := h.GetMessage(ctx, Caller{}, "other", stolen.MessageID, true)
	require.NoError(t, err)
	require.Equal(t, before, after)
	_, err = h.GetQueue(ctx, Caller{}, "missing")
	_ = requireReason(t, err, ReasonQueueNotFound)
}

func TestA5ObserverCannotReadPayloadsOrResults(t *testing.T) {
	h, ctx := newHarness(t, longWaits), t.Context()
	h.add(1)
	s := complete(h.take())
	s.Result = []byte("result")
	require.NoError(t, h.apply(s))
	for _, withPayload := range []bool{false, true} {
		for _, grant := range []string{"observer:q", "admin:q"} {
			c := h.principal("p", grant, "admin:other")
			m, getErr := h.GetMessage(ctx, c, "q", s.Claim.MessageID, withPayload)
			list, _, listErr := h.ListMessages(ctx, c, ListRequest{Queue: "q", IncludePayload: withPayload})
			if withPayload && grant == "observer:q" {
				_ = requireReason(t, getErr, ReasonPermissionDenied)
				_ = requireReason(t, listErr, ReasonPermissionDenied)
				continue
			}
			require.NoError(t, getErr)
			require.NoError(t, listErr)
			require.Equal(t, grant == "admin:q", len(m.Result) > 0)
			require.Equal(t, withPayload, len(list[0].Result) > 0)
		}
	}
}

func TestA6ListQueuesHidesOtherQueues(t *testing.T) {
	h, ctx := newHarness(t), t.Context()
	for _, name := range []string{"a", "b", "c", "d.mine", "e", "f", "g.mine", "h"} {
		_, err := h.CreateQueue(ctx, Caller{}, QueueSpec{Name: name})
		require.NoError(t, err)
	}
	c, token := h.principal("p", "observer:*.mine", "producer:*"), ""
	for _, want := range [][2]string{{"d.mine", queuePageToken("d.mine")}, {"g.mine", ""}} {
		page, next, err := h.ListQueues(ctx, c, Page{Size: 1, Token: token})
		require.NoError(t, err)
		require.Len(t, page, 1)
		require.Equal(t, want, [2]string{page[0].Name, next})
		token = next
	}
}

func TestA7OnlyTheSamePrincipalReplaysAClaim(t *testing.T) {
	h := newHarness(t, longWaits)
	h.add(1)
	claim := func(name string) ClaimResult {
		res, err := h.Claim(t.Context(), h.principal(name, "worker:q"), ClaimRequest{Queue: "q", WorkerID: "w", ClaimID: "6f1c3c7a-25c6-4a53-9a94-4a54be1c5ab9"})
		require.NoError(t, err)
		return res
	}
	first := claim("alice")
	require.Empty(t, claim("bob").Messages)
	again := claim("alice")
	require.True(t, again.Replayed)
	require.Equal(t, RefOf(first.Messages[0]), RefOf(again.Messages[0]))

	id := scopeClaimID(&auth.Principal{Name: "alice"}, storage.ClaimID([]byte("0123456789abcdef")))
	require.Equal(t, "1b62c488be93078de5b2b669dcf6d573", hex.EncodeToString(id[:]), "a change would break replays during an upgrade")
}

func TestA8RevocationEndsCallsAndKeepsLeases(t *testing.T) {
	h := newHarness(t, longWaits)
	c := h.principal("w", "worker:q")
	revoked, revoke := context.WithCancel(t.Context())
	defer revoke()
	c.Principal.Revoked = revoked
	h.add(1)
	work, heartbeat := openPipeAs(t, c, h.Work), openPipeAs(t, c, h.Heartbeat)
	m := work.roundTrip(&WorkRequest{Start: &WorkStart{Queue: "q", ReleaseOnClose: true}, Credit: 2}).Deliveries.Messages[0]
	heartbeat.roundTrip(&HeartbeatRequest{Sequence: 1})
	claim := h.startClaim(t.Context(), c)
	h.eventually("the stream and the claim are waiting", func() bool { return h.WaitingClaims() == 2 })
	before := h.snapshot()

	revoke()
	for _, done := range []<-chan error{work.result, heartbeat.result, claim} {
		require.Equal(t, "REVOKED", requireEnds(t, done, ReasonUnauthenticated).Metadata["cause"])
	}
	_, _, err := h.SettleOne(t.Context(), c, complete(m))
	_ = requireReason(t, err, ReasonUnauthenticated)
	require.Equal(t, before, h.snapshot())
	require.Equal(t, 4, count(h.env.auditLog.events.WithLabelValues("unauthenticated")))
}

// On a slow machine the credential expires before the calls start. The outcome is the same.
func TestA8ExpiryEndsCalls(t *testing.T) {
	h := newHarness(t, longWaits)
	c := h.principal("w", "worker:q")
	c.Principal.Expires = time.Now().Add(100 * time.Millisecond)
	for _, done := range []<-chan error{openPipeAs(t, c, h.Work).result, openPipeAs(t, c, h.Heartbeat).result, h.startClaim(t.Context(), c)} {
		require.Equal(t, "EXPIRED", requireEnds(t, done, ReasonUnauthenticated).Metadata["cause"])
	}
	_, err := h.Info(t.Context(), c)
	_ = requireReason(t, err, ReasonUnauthenticated)
}

func TestA8MessageClaimedDuringRevocationIsRefunded(t *testing.T) {
	for _, stream := range []bool{false, true} {
		t.Run(fmt.Sprintf("stream=%t", stream), func(t *testing.T) {
			h := newHarness(t, longWaits)
			h.add(1)
			c := h.principal("w", "worker:q")
			revoked, revoke := context.WithCancel(t.Context())
			c.Principal.Revoked = revoked
			h.faults.Inject(faults.Claim, faults.Fault{OnCall: revoke})
			if stream {
				work := openPipeAs(t, c, h.Work)
				work.requests <- &WorkRequest{Start: &WorkStart{Queue: "q"}, Credit: 1}
				_ = requireEnds(t, work.result, ReasonUnauthenticated)
				require.Zero(t, work.sends.Load())
			} else {
				_, err := h.Claim(t.Context(), c, ClaimRequest{Queue: "q"})
				_ = requireReason(t, err, ReasonUnauthenticated)
			}
			require.EqualValues(t, 1, h.take().Message.Attempt)
		})
	}
}

func TestA8RevocationStopsPurge(t *testing.T) {
	h := newHarness(t)
	h.add(bulkPageSize + 1)
	c := h.principal("a", "admin:q")
	revoked, revoke := context.WithCancel(t.Context())
	c.Principal.Revoked = revoked
	h.faults.Inject(faults.Purge, faults.Fault{OnCall: revoke})
	res, err := h.Purge(t.Context(), c, BulkRequest{Queue: "q", Filter: Filter{States: []storage.State{storage.StatePending}}})
	require.NoError(t, err)
	require.True(t, res.More)
	require.Equal(t, 1, h.faults.Calls(faults.Purge))
}

func TestA5OperatorRetriesRefusedMessagesButCannotDiscardThem(t *testing.T) {
	gaugeTest(t, func(*Config) {}, func(t *testing.T, h *harness) {
		h.refuse("q", 2)
		c := h.principal("p", "operator:q", "admin:other")
		_, _, err := h.ResolveRefused(t.Context(), c, ResolveRequest{Queue: "q", All: true, Discard: true})
		require.Contains(t, requireReason(t, err, ReasonPermissionDenied).Message, "requires the admin role")
		n, _, err := h.ResolveRefused(t.Context(), c, ResolveRequest{Queue: "q", All: true})
		require.NoError(t, err)
		require.Equal(t, 2, n)
	})
}

// The test covers every field of auth.Limits, so that WhoAmI cannot omit a new one.
func TestA20WhoAmIReportsTheLimitsInEffect(t *testing.T) {
	all := func(n int) (l auth.Limits) {
		for _, field := range reflect.ValueOf(&l).Elem().Fields() {
			field.Set(reflect.ValueOf(n).Convert(field.Type()))
		}
		return l
	}
	h := newHarness(t, func(c *Config) { c.PrincipalLimits = all(70) })
	for own, want := range map[int]int{0: 70, 90: 90, auth.Unlimited: 0} {
		c := Caller{Principal: &auth.Principal{Name: "p", Limits: all(own)}}
		got, err := h.WhoAmI(t.Context(), c)
		require.NoError(t, err)
		require.Equal(t, auth.Principal{Name: "p", Limits: all(want)}, got)
		require.Equal(t, all(own), c.Principal.Limits)
	}
	got, err := h.WhoAmI(t.Context(), Caller{})
	require.NoError(t, err)
	require.Equal(t, auth.Principal{Grants: []auth.Grant{{Role: auth.Admin, Pattern: "*"}}}, got)
}
