package catalog_test

import (
	"log/slog"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/admin"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker"
	"github.com/queuebox/queuebox/server/internal/replica/replicatest"
	"github.com/queuebox/queuebox/server/internal/schedule"
	"github.com/queuebox/queuebox/server/options"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/faults"
)

// completion claims a message and returns the settlement that completes it.
func completion(h *replicatest.Replica, queue string, followUps ...storage.NewMessage) broker.Settlement {
	h.T.Helper()
	res, err := h.Claim(h.T.Context(), access.Caller{}, broker.ClaimRequest{Queue: queue, Wait: time.Minute, Lease: time.Hour})
	require.NoError(h.T, err)
	require.Len(h.T, res.Messages, 1)
	return broker.Settlement{Queue: queue, Claim: api.RefOf(res.Messages[0]), Action: storage.ActionComplete, FollowUps: followUps}
}

func applyAs(h *replicatest.Replica, c access.Caller, s broker.Settlement) error {
	_, _, err := h.SettleOne(h.T.Context(), c, s)
	return err
}

// requireServes checks that a principal can use a new queue, and that the replica is ready.
func requireServes(h *replicatest.Replica, c access.Caller, queue string) {
	h.T.Helper()
	require.NoError(h.T, h.Send(c, queue, 1))
	s := completion(h, queue)
	renewed, err := h.Renew(h.T.Context(), c, queue, []broker.Renewal{{Claim: s.Claim}})
	require.NoError(h.T, err)
	require.NoError(h.T, renewed.Items[0].Err)
	require.NoError(h.T, applyAs(h, c, s))
	require.NoError(h.T, h.DB.Check(h.T.Context()))
}

// quotaHarness also returns a function that checks that a call is refused at a quota of principal
// "a", and that the log and the metric name the principal.
func quotaHarness(t *testing.T, limit string, configure func(*options.Options)) (*replicatest.Replica, func(path string, want api.Reason, call func() error)) {
	t.Helper()
	var log strings.Builder
	h := replicatest.New(t, configure, func(c *options.Options) { c.AuditLogger = slog.New(slog.NewTextHandler(&log, nil)) })
	return h, func(path string, want api.Reason, call func() error) {
		t.Helper()
		log.Reset()
		refusals := "principal_refusals_total " + limit + " a"
		before := h.Scrape()[refusals]
		err := call()
		require.Error(t, err, path)
		e := replicatest.RequireReason(t, err, want)
		require.Equal(t, limit, e.Metadata["limit"], path)
		require.Positive(t, e.RetryDelay(), path)
		require.Contains(t, log.String(), "outcome=limited principal=a ", path)
		require.Greater(t, h.Scrape()[refusals], before, path)
	}
}

func TestQuota_QueueShareHoldsOnEveryPath(t *testing.T) {
	h, refused := quotaHarness(t, "queues", func(c *options.Options) { c.MaxQueues = 12 })
	ctx, a := t.Context(), h.Principal("a", "producer:*", "admin:b.a*")
	// The queues have the other tenant's prefix, and still count only toward their creator.
	var created atomic.Int64
	var wg sync.WaitGroup
	for i := range 12 {
		wg.Go(func() {
			if h.Send(a, "b.a"+strconv.Itoa(i), 1) == nil {
				created.Add(1)
			}
		})
	}
	wg.Wait()
	require.EqualValues(t, 6, created.Load())
	queues, _, err := h.ListQueues(ctx, access.Caller{}, api.Page{})
	require.NoError(t, err)
	own := queues[0].Name
	s := completion(h, own, storage.NewMessage{Queue: "b.anew"})
	for path, call := range map[string]func() error{
		"enqueue": func() error { return h.Send(a, "b.anew", 1) },
		"batch": func() error {
			return replicatest.ErrorOf(h.Enqueue(ctx, a, []storage.NewMessage{{Queue: "x"}, {Queue: "y"}}))
		},
		"follow-up": func() error { return applyAs(h, a, s) },
		"declare":   func() error { return replicatest.ErrorOf(h.DeclareQueue(ctx, a, "b.anew", api.Settings{})) },
		"create":    func() error { return replicatest.ErrorOf(h.CreateQueue(ctx, a, api.QueueSpec{Name: "b.anew"})) },
		"schedule": func() error {
			return replicatest.ErrorOf(h.PutSchedule(ctx, a, schedule.Spec{Queue: "b.anew", Name: "s", Cron: "@yearly"}))
		},
	} {
		refused(path, api.ReasonQueueLimit, call)
	}
	_ = replicatest.RequireReason(t, replicatest.ErrorOf(h.CreateQueue(ctx, a, api.QueueSpec{Name: own})), api.ReasonQueueExists)

	for _, q := range queues[1:3] {
		require.NoError(t, replicatest.ErrorOf(h.DeleteQueue(ctx, access.Caller{}, q.Name, "", true)))
	}
	require.NoError(t, applyAs(h, a, s), "a deletion frees room, and the claim is still valid")
	require.NoError(t, h.Send(a, "last", 1))
	refused("after a recount", api.ReasonQueueLimit, func() error { return h.Send(a, "x", 1) })
	b := h.Principal("b", "admin:b.*")
	requireServes(h, b, "b.1")
	requireServes(h, b, "b.2")
}

func TestQuotas_OfOperatorsAndExplicitLimits(t *testing.T) {
	for name, test := range map[string]struct {
		grant string
		own   int
		want  int
	}{
		"no authentication":  {"", 0, 6},
		"admin of all":       {"admin:*", 0, 6},
		"limited admin":      {"admin:*", 3, 3},
		"default":            {"producer:*", 0, 2},
		"more than a share":  {"producer:*", 5, 5},
		"unlimited producer": {"producer:*", auth.Unlimited, 6},
	} {
		h := replicatest.New(t, func(c *options.Options) { c.MaxQueues, c.PrincipalLimits = 6, auth.Limits{Queues: 2, Messages: 3} })
		var c access.Caller
		if test.grant != "" {
			c = h.Principal("a", test.grant)
			c.Principal.Limits = auth.Limits{Queues: test.own, Messages: 2 * max(test.own, 0)}
			if test.own < 0 {
				c.Principal.Limits.Messages = auth.Unlimited
			}
		}
		for i := range test.want {
			require.NoError(t, h.Send(c, strconv.Itoa(i), 1), name)
		}
		_ = replicatest.RequireReason(t, h.Send(c, "extra", 1), api.ReasonQueueLimit)
	}
}

func TestQuota_MessageQuotaHoldsOnEveryPath(t *testing.T) {
	h, refused := quotaHarness(t, "messages", func(c *options.Options) { c.PrincipalLimits.Messages = 4 })
	ctx, a := t.Context(), h.Principal("a", "admin:a.*")
	require.NoError(t, h.Send(a, "a.1", 4))
	require.NoError(t, applyAs(h, a, completion(h, "a.1")))
	for range 2 {
		dead := completion(h, "a.1")
		dead.Action = storage.ActionDeadLetter
		require.NoError(t, applyAs(h, a, dead))
	}
	require.NoError(t, replicatest.ErrorOf(h.PutSchedule(ctx, a, schedule.Spec{Queue: "a.1", Name: "s", Cron: "@yearly"})))
	require.NoError(t, h.Send(a, "a.2", 3))

	s := completion(h, "a.1", replicatest.MessagesTo("a.2", 2)...)
	inState := func(s storage.State) admin.BulkRequest {
		return admin.BulkRequest{Queue: "a.1", Filter: api.Filter{States: []storage.State{s}}, All: true}
	}
	redrive := admin.RedriveRequest{BulkRequest: inState(storage.StateDead)}
	for path, call := range map[string]func() error{
		"enqueue":   func() error { return h.Send(a, "a.1", 1) },
		"new queue": func() error { return h.Send(a, "a.3", 1) },
		"follow-up": func() error { return applyAs(h, a, s) },
		"redrive":   func() error { return replicatest.ErrorOf(h.Redrive(ctx, a, redrive)) },
		"replay":    func() error { return replicatest.ErrorOf(h.Replay(ctx, a, inState(storage.StateCompleted))) },
		"run":       func() error { return replicatest.ErrorOf(h.RunSchedule(ctx, a, "a.1", "s", "")) },
	} {
		refused(path, api.ReasonQueueFull, call)
	}
	_ = replicatest.RequireReason(t, replicatest.ErrorOf(h.GetQueue(ctx, a, "a.3")), api.ReasonQueueNotFound)
	requireServes(h, h.Principal("b", "admin:b.*"), "b.1")

	s.FollowUps = s.FollowUps[:1]
	require.NoError(t, applyAs(h, a, s), "the follow-up takes the room of the completed message")
	require.NoError(t, applyAs(h, a, completion(h, "a.2")))
	res, err := h.Redrive(ctx, a, redrive)
	require.NoError(t, err)
	require.EqualValues(t, 1, res.Count)
	require.True(t, res.More)
	require.Less(t, res.Report.FractionDone, 1.0)
}

// Rules: L3
func TestQuota_FollowUpsObeyMaxMessages(t *testing.T) {
	h := replicatest.New(t, func(c *options.Options) { c.QueueDefaults.MaxMessages = 3 })
	h.Add(3)
	require.NoError(t, h.Send(access.Caller{}, "next", 2))
	first, second := completion(h, "q", storage.NewMessage{Queue: "next"}), completion(h, "q", storage.NewMessage{Queue: "next"})
	for _, ms := range [][]storage.NewMessage{replicatest.MessagesTo("next", 2), replicatest.MessagesTo("q", 2), replicatest.MessagesTo("new", 4)} {
		s := first
		s.FollowUps = ms
		require.Contains(t, replicatest.RequireReason(t, h.Apply(s), api.ReasonQueueFull).Message, "the claim is still held")
	}
	require.NoError(t, h.Apply(completion(h, "q", storage.NewMessage{Queue: "q"})), "a worker can replace its message in a full queue")
	_ = replicatest.RequireReason(t, h.Send(access.Caller{}, "q", 1), api.ReasonQueueFull)

	resp, err := h.Settle(t.Context(), access.Caller{}, []broker.Settlement{first, second})
	require.NoError(t, err)
	require.NoError(t, resp.Items[0].Err)
	_ = replicatest.RequireReason(t, resp.Items[1].Err, api.ReasonQueueFull)
	repeated, _, err := h.SettleOne(t.Context(), access.Caller{}, first)
	require.NoError(t, err, "a repeated completion needs no room")
	require.Equal(t, resp.Items[0].FollowUps, repeated.FollowUps)

	require.NoError(t, h.Apply(completion(h, "next")))
	require.NoError(t, h.Apply(second))
}

// Rules: L3
func TestQuota_ReplacementsNeedNoRoom(t *testing.T) {
	h := replicatest.New(t, func(c *options.Options) { c.QueueDefaults.MaxMessages = 2 })
	version := func(key string) storage.NewMessage {
		return storage.NewMessage{Queue: "q", OrderingKey: key, ReplacePending: true, Delay: time.Hour}
	}
	send := func(ms ...storage.NewMessage) error {
		return replicatest.ErrorOf(h.Enqueue(t.Context(), access.Caller{}, ms))
	}
	for range 5 {
		require.NoError(t, send(version("a")))
	}
	h.Add(1) // the replaced messages have left it room
	require.NoError(t, send(version("a"), version("a")), "the queue is full")
	_ = replicatest.RequireReason(t, send(version("a"), version("b")), api.ReasonQueueFull)
	copied := version("a")
	copied.Copied = true
	_ = replicatest.RequireReason(t, send(copied), api.ReasonQueueFull)
	require.Zero(t, h.Store.Calls(faults.ListMessages), "a listing would read the whole backlog")
	require.NoError(t, h.Apply(completion(h, "q", version("a"), storage.NewMessage{Queue: "q"})))
}

// Rules: L3
func TestQuota_FollowUpsThatReplaceUseNoRoom(t *testing.T) {
	h := replicatest.New(t, func(c *options.Options) { c.QueueDefaults.MaxMessages = 2 })
	version := storage.NewMessage{Queue: "latest", OrderingKey: "k", ReplacePending: true}
	for range 5 {
		h.Add(1)
		require.NoError(t, h.Apply(completion(h, "q", version)))
	}
	require.NoError(t, replicatest.ErrorOf(h.EnqueueOne(t.Context(), access.Caller{}, storage.NewMessage{Queue: "latest"})))
}

// Rules: L3
func TestQuota_RedriveObeysMaxMessagesUnlessItUnblocks(t *testing.T) {
	for ordering, full := range map[storage.OrderingMode]bool{storage.OrderingSkipDead: true, storage.OrderingBlockOnDead: false} {
		h := replicatest.New(t, func(c *options.Options) { c.QueueDefaults.MaxMessages, c.QueueDefaults.Ordering = 1, ordering })
		h.Add(1)
		require.NoError(t, h.Apply(broker.Settlement{Queue: "q", Claim: api.RefOf(h.Take()), Action: storage.ActionDeadLetter}))
		h.Add(1)
		_, err := h.Redrive(t.Context(), access.Caller{}, admin.RedriveRequest{BulkRequest: admin.BulkRequest{Queue: "q", Filter: api.Filter{States: []storage.State{storage.StateDead}}, All: true}})
		if full {
			_ = replicatest.RequireReason(t, err, api.ReasonQueueFull)
		} else {
			require.NoError(t, err)
		}
	}
}

func TestQuota_FollowUpsCountTowardTheRate(t *testing.T) {
	h := replicatest.New(t, replicatest.LongWaits, func(o *options.Options) { o.PrincipalLimits = auth.Limits{Rate: 1e-6} })
	h.Add(4)
	c, next := h.Principal("a", "admin:q"), storage.NewMessage{Queue: "q"}
	res, err := h.Settle(t.Context(), c, []broker.Settlement{completion(h, "q", next), completion(h, "q", next)})
	require.NoError(t, err)
	require.NoError(t, res.Items[0].Err)
	require.NoError(t, res.Items[1].Err, "one request is one call")

	limited := completion(h, "q", next)
	res, err = h.Settle(t.Context(), c, []broker.Settlement{limited, completion(h, "q")})
	require.NoError(t, err)
	require.Equal(t, "rate", replicatest.RequireReason(t, res.Items[0].Err, api.ReasonPrincipalLimit).Metadata["limit"])
	require.NoError(t, res.Items[1].Err)
	require.Equal(t, 1, int(h.Scrape()["principal_refusals_total rate a"]))
	require.NoError(t, h.Apply(limited), "the claim is still valid")
}

func TestQuota_StoredSchedulesAreLimitedPerPrincipal(t *testing.T) {
	h, refused := quotaHarness(t, "schedules", func(c *options.Options) { c.MaxSchedules = 2 })
	put := func(principal, queue string) error {
		return replicatest.ErrorOf(h.PutSchedule(t.Context(), h.Principal(principal, "producer:*"), schedule.Spec{Queue: queue, Name: "s", Cron: "@yearly"}))
	}
	for _, queue := range []string{"1", "2", "2"} {
		require.NoError(t, put("a", queue))
	}
	refused("put", api.ReasonScheduleLimit, func() error { return put("a", "3") })
	require.NoError(t, put("b", "3"))
}
