package access_test

import (
	"context"
	"encoding/hex"
	"reflect"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/admin"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker"
	"github.com/queuebox/queuebox/server/internal/replica"
	"github.com/queuebox/queuebox/server/internal/replica/replicatest"
	"github.com/queuebox/queuebox/server/options"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/faults"
)

// startClaim starts a claim request that waits on queue "q", and returns a channel for its error.
func startClaim(ctx context.Context, h *replicatest.Replica, c access.Caller) <-chan error {
	done := make(chan error, 1)
	go func() {
		_, err := h.Claim(ctx, c, broker.ClaimRequest{Queue: "q", Wait: time.Hour})
		done <- err
	}()
	return done
}

// requireEnds waits for a call to fail with the given reason.
func requireEnds(t *testing.T, done <-chan error, want api.Reason) *api.Error {
	t.Helper()
	select {
	case err := <-done:
		return replicatest.RequireReason(t, err, want)
	case <-time.After(time.Minute):
		require.FailNow(t, "the call is still running")
		return nil
	}
}

// Rules: A5
func TestAccess_ControlFailsClosed(t *testing.T) {
	h, ctx := replicatest.NewBehind(t, replica.Transport{RequirePrincipal: true}), t.Context()
	admin := access.Caller{Principal: auth.Unrestricted("app")}
	_, err := h.EnqueueOne(ctx, admin, storage.NewMessage{Queue: "q"})
	require.NoError(t, err)

	_, err = h.EnqueueOne(ctx, access.Caller{}, storage.NewMessage{Queue: "q"})
	_ = replicatest.RequireReason(t, err, api.ReasonUnauthenticated)
	_, err = h.Info(ctx, access.Caller{})
	_ = replicatest.RequireReason(t, err, api.ReasonUnauthenticated)
	_ = replicatest.RequireReason(t, h.Heartbeat(ctx, access.Caller{}, nil), api.ReasonUnauthenticated)
	_, err = h.Info(ctx, h.Principal("no grants"))
	_ = replicatest.RequireReason(t, err, api.ReasonPermissionDenied)
	_, err = h.Enqueue(ctx, h.Principal("no grants"), nil)
	_ = replicatest.RequireReason(t, err, api.ReasonPermissionDenied)

	// An operation that omits the call to begin cannot reach a queue.
	for _, c := range []access.Caller{{}, admin} {
		_, _, err = h.Catalog.For(c).Find(ctx, "q")
		_ = replicatest.RequireReason(t, err, api.ReasonInternal)
	}
}

// Rules: A5
func TestAccess_OneDeniedMessageRejectsTheEnqueue(t *testing.T) {
	h := replicatest.New(t)
	_, err := h.Enqueue(t.Context(), h.Principal("p", "producer:q"), []storage.NewMessage{{Queue: "q"}, {Queue: "other"}})
	require.Equal(t, "requests[1].queue", replicatest.RequireReason(t, err, api.ReasonPermissionDenied).Field)
	require.Zero(t, h.Store.Calls(faults.GetQueue)+h.Store.Calls(faults.CreateQueue)+h.Store.Calls(faults.Enqueue))
}

// Rules: A5
func TestAccess_EachItemIsAuthorized(t *testing.T) {
	h, ctx := replicatest.New(t, replicatest.LongWaits), t.Context()
	c := h.Principal("w", "worker:q", "producer:next")
	_, err := h.EnqueueOne(ctx, access.Caller{}, storage.NewMessage{Queue: "other"})
	require.NoError(t, err)
	claimed, err := h.Claim(ctx, access.Caller{}, broker.ClaimRequest{Queue: "other"})
	require.NoError(t, err)
	stolen := api.RefOf(claimed.Messages[0])
	before, err := h.GetMessage(ctx, access.Caller{}, admin.GetRequest{Target: api.Target{Queue: "other", MessageID: stolen.MessageID}, IncludePayload: true})
	require.NoError(t, err)

	h.Add(1)
	m, forged := h.Take(), claimed.Messages[0]
	forged.Message.Ref.QueueID = m.Message.Ref.QueueID
	res, err := h.Settle(ctx, c, []broker.Settlement{
		{Queue: "other", Claim: stolen, Action: storage.ActionComplete},
		replicatest.Complete(claimed.Messages[0]),
		replicatest.Complete(forged),
		replicatest.Complete(m, storage.NewMessage{Queue: "next"}, storage.NewMessage{Queue: "q"}), // a worker is not a producer
		replicatest.Complete(m, storage.NewMessage{Queue: "missing"}),
		replicatest.Complete(m, storage.NewMessage{Queue: "next"}),
	})
	require.NoError(t, err)
	items := res.Items
	for i, want := range []api.Reason{api.ReasonPermissionDenied, api.ReasonMessageNotFound, api.ReasonMessageNotFound, api.ReasonPermissionDenied, api.ReasonPermissionDenied} {
		_ = replicatest.RequireReason(t, items[i].Err, want)
	}
	require.Contains(t, api.AsError(items[3].Err).Field, "[3].complete.follow_ups[1].queue")
	require.NoError(t, items[5].Err)
	require.Equal(t, storage.ItemApplied, items[5].Status)
	heartbeat := h.OpenPipe(c)
	for i, queue := range []string{"q", "other"} {
		resp := heartbeat.RoundTrip(&broker.HeartbeatRequest{Sequence: 1, Queue: queue, Renewals: []broker.Renewal{{Claim: stolen}}})
		_ = replicatest.RequireReason(t, resp.Renewed.Items[0].Err, []api.Reason{api.ReasonMessageNotFound, api.ReasonPermissionDenied}[i])
	}

	after, err := h.GetMessage(ctx, access.Caller{}, admin.GetRequest{Target: api.Target{Queue: "other", MessageID: stolen.MessageID}, IncludePayload: true})
	require.NoError(t, err)
	require.Equal(t, before, after)
	_, err = h.GetQueue(ctx, access.Caller{}, "missing")
	_ = replicatest.RequireReason(t, err, api.ReasonQueueNotFound)
}

// Rules: A5
func TestAccess_ObserverCannotReadPayloadsOrResults(t *testing.T) {
	h, ctx := replicatest.New(t, replicatest.LongWaits), t.Context()
	h.Add(1)
	s := replicatest.Complete(h.Take())
	s.Result = []byte("result")
	require.NoError(t, h.Apply(s))
	for _, withPayload := range []bool{false, true} {
		for _, grant := range []string{"observer:q", "admin:q"} {
			c := h.Principal("p", grant, "admin:other")
			m, getErr := h.GetMessage(ctx, c, admin.GetRequest{Target: api.Target{Queue: "q", MessageID: s.Claim.MessageID}, IncludePayload: withPayload})
			list, _, listErr := h.ListMessages(ctx, c, admin.ListRequest{Queue: "q", IncludePayload: withPayload})
			if withPayload && grant == "observer:q" {
				_ = replicatest.RequireReason(t, getErr, api.ReasonPermissionDenied)
				_ = replicatest.RequireReason(t, listErr, api.ReasonPermissionDenied)
				continue
			}
			require.NoError(t, getErr)
			require.NoError(t, listErr)
			require.Equal(t, grant == "admin:q", len(m.Result) > 0)
			require.Equal(t, withPayload, len(list[0].Result) > 0)
		}
	}
}

// Rules: A6
func TestAccess_ListQueuesHidesOtherQueues(t *testing.T) {
	h, ctx := replicatest.New(t), t.Context()
	for _, name := range []string{"a", "b", "c", "d.mine", "e", "f", "g.mine", "h"} {
		_, err := h.CreateQueue(ctx, access.Caller{}, api.QueueSpec{Name: name})
		require.NoError(t, err)
	}
	c, token := h.Principal("p", "observer:*.mine", "producer:*"), ""
	for _, want := range [][2]string{{"d.mine", api.QueuePageToken("d.mine")}, {"g.mine", ""}} {
		page, next, err := h.ListQueues(ctx, c, api.Page{Size: 1, Token: token})
		require.NoError(t, err)
		require.Len(t, page, 1)
		require.Equal(t, want, [2]string{page[0].Name, next})
		token = next
	}
}

// Rules: A7
func TestAccess_OnlyTheSamePrincipalReplaysAClaim(t *testing.T) {
	h := replicatest.New(t, replicatest.LongWaits)
	h.Add(1)
	claim := func(name string) broker.ClaimResult {
		res, err := h.Claim(t.Context(), h.Principal(name, "worker:q"), broker.ClaimRequest{Queue: "q", WorkerID: "w", ClaimID: "6f1c3c7a-25c6-4a53-9a94-4a54be1c5ab9"})
		require.NoError(t, err)
		return res
	}
	first := claim("alice")
	require.Empty(t, claim("bob").Messages)
	again := claim("alice")
	require.True(t, again.Replayed)
	require.Equal(t, api.RefOf(first.Messages[0]), api.RefOf(again.Messages[0]))

	id := access.ScopeClaimID(&auth.Principal{Name: "alice"}, storage.ClaimID([]byte("0123456789abcdef")))
	require.Equal(t, "1b62c488be93078de5b2b669dcf6d573", hex.EncodeToString(id[:]), "a change would break replays during an upgrade")
}

// Rules: A8
func TestAccess_RevocationEndsCallsAndKeepsLeases(t *testing.T) {
	h := replicatest.New(t, replicatest.LongWaits)
	c := h.Principal("w", "worker:q")
	revoked, revoke := context.WithCancel(t.Context())
	defer revoke()
	c.Principal.Revoked = revoked
	h.Add(1)
	m := h.Take()
	heartbeat := h.OpenHeartbeat(c, m)
	claim := startClaim(t.Context(), h, c)
	h.Eventually("the claim is waiting", func() bool { return h.WaitingClaims() == 1 })
	before := h.Snapshot()

	revoke()
	for _, done := range []<-chan error{heartbeat.Result, claim} {
		require.Equal(t, "REVOKED", requireEnds(t, done, api.ReasonUnauthenticated).Metadata["cause"])
	}
	_, _, err := h.SettleOne(t.Context(), c, replicatest.Complete(m))
	_ = replicatest.RequireReason(t, err, api.ReasonUnauthenticated)
	require.Equal(t, before, h.Snapshot())
	require.Equal(t, 3, int(h.Scrape()["audit_events_total unauthenticated"]))
}

// On a slow machine the credential expires before the calls start. The outcome is the same.
//
// Rules: A8
func TestAccess_ExpiryEndsCalls(t *testing.T) {
	h := replicatest.New(t, replicatest.LongWaits)
	c := h.Principal("w", "worker:q")
	c.Principal.Expires = time.Now().Add(100 * time.Millisecond)
	for _, done := range []<-chan error{h.OpenPipe(c).Result, startClaim(t.Context(), h, c)} {
		require.Equal(t, "EXPIRED", requireEnds(t, done, api.ReasonUnauthenticated).Metadata["cause"])
	}
	_, err := h.Info(t.Context(), c)
	_ = replicatest.RequireReason(t, err, api.ReasonUnauthenticated)
}

// Rules: A8
func TestAccess_MessageClaimedDuringRevocationIsRefunded(t *testing.T) {
	h := replicatest.New(t, replicatest.LongWaits)
	h.Add(1)
	c := h.Principal("w", "worker:q")
	revoked, revoke := context.WithCancel(t.Context())
	c.Principal.Revoked = revoked
	h.Store.Inject(faults.Claim, faults.Fault{OnCall: revoke})
	_, err := h.Claim(t.Context(), c, broker.ClaimRequest{Queue: "q"})
	_ = replicatest.RequireReason(t, err, api.ReasonUnauthenticated)
	require.EqualValues(t, 1, h.Take().Message.Attempt)
}

// Rules: A8
func TestAccess_RevocationStopsPurge(t *testing.T) {
	h := replicatest.New(t)
	h.Add(api.MaxBatchItems) // more than one transaction purges
	c := h.Principal("a", "admin:q")
	revoked, revoke := context.WithCancel(t.Context())
	c.Principal.Revoked = revoked
	h.Store.Inject(faults.Purge, faults.Fault{OnCall: revoke})
	res, err := h.Purge(t.Context(), c, admin.BulkRequest{Queue: "q", Filter: api.Filter{States: []storage.State{storage.StatePending}}, All: true})
	require.NoError(t, err)
	require.True(t, res.More)
	require.Equal(t, 1, h.Store.Calls(faults.Purge))
}

// Rules: A5
func TestAccess_OperatorRetriesRefusedMessagesButCannotDiscardThem(t *testing.T) {
	replicatest.Simulate(t, func(*options.Options) {}, func(t *testing.T, h *replicatest.Replica) {
		h.Refuse("q", 2)
		c := h.Principal("p", "operator:q", "admin:other")
		_, _, err := h.ResolveRefused(t.Context(), c, admin.ResolveRequest{Queue: "q", All: true, Discard: true})
		require.Contains(t, replicatest.RequireReason(t, err, api.ReasonPermissionDenied).Message, "requires the admin role")
		n, _, err := h.ResolveRefused(t.Context(), c, admin.ResolveRequest{Queue: "q", All: true})
		require.NoError(t, err)
		require.Equal(t, 2, n)
	})
}

// The test covers every field of auth.Limits, so that WhoAmI cannot omit a new one.
func TestAccess_WhoAmIReportsTheLimitsInEffect(t *testing.T) {
	all := func(n int) (l auth.Limits) {
		for _, field := range reflect.ValueOf(&l).Elem().Fields() {
			field.Set(reflect.ValueOf(n).Convert(field.Type()))
		}
		return l
	}
	h := replicatest.New(t, func(c *options.Options) { c.PrincipalLimits = all(70) })
	for own, want := range map[int]int{0: 70, 90: 90, auth.Unlimited: 0} {
		c := access.Caller{Principal: &auth.Principal{Name: "p", Limits: all(own)}}
		got, err := h.Access.WhoAmI(t.Context(), c)
		require.NoError(t, err)
		require.Equal(t, auth.Principal{Name: "p", Limits: all(want)}, got)
		require.Equal(t, all(own), c.Principal.Limits)
	}
	got, err := h.Access.WhoAmI(t.Context(), access.Caller{})
	require.NoError(t, err)
	require.Equal(t, auth.Principal{Grants: []auth.Grant{{Role: auth.Admin, Pattern: "*"}}}, got)
}
