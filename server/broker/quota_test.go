package broker

import (
	"log/slog"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/storage"
)

func messagesTo(queue string, n int) []NewMessage {
	return slices.Repeat([]NewMessage{{Queue: queue}}, n)
}

func (h *harness) send(c Caller, queue string, n int) error {
	return errorOf(h.Enqueue(h.t.Context(), c, messagesTo(queue, n)))
}

// completion claims a message and returns the settlement that completes it.
func (h *harness) completion(queue string, followUps ...NewMessage) Settlement {
	h.t.Helper()
	res, err := h.Claim(h.t.Context(), Caller{}, ClaimRequest{Queue: queue, Wait: time.Minute, Lease: time.Hour})
	require.NoError(h.t, err)
	require.Len(h.t, res.Messages, 1)
	return Settlement{Queue: queue, Claim: RefOf(res.Messages[0]), Action: storage.ActionComplete, FollowUps: followUps}
}

func (h *harness) applyAs(c Caller, s Settlement) error {
	_, _, err := h.SettleOne(h.t.Context(), c, s)
	return err
}

// requireServes checks that a principal can use a new queue, and that the replica is ready.
func (h *harness) requireServes(c Caller, queue string) {
	h.t.Helper()
	require.NoError(h.t, h.send(c, queue, 1))
	s := h.completion(queue)
	renewed, err := h.Renew(h.t.Context(), c, queue, []Renewal{{Claim: s.Claim}})
	require.NoError(h.t, err)
	require.NoError(h.t, renewed.Items[0].Err)
	require.NoError(h.t, h.applyAs(c, s))
	require.NoError(h.t, h.Ready(h.t.Context()))
}

// quotaHarness also returns a function that checks that a call is refused at a quota of principal
// "a", and that the log and the metric name the principal.
func quotaHarness(t *testing.T, limit string, configure func(*Config)) (*harness, func(path string, want Reason, call func() error)) {
	t.Helper()
	var log strings.Builder
	h := newHarness(t, configure, func(c *Config) { c.AuditLogger = slog.New(slog.NewTextHandler(&log, nil)) })
	return h, func(path string, want Reason, call func() error) {
		t.Helper()
		log.Reset()
		refusals := h.env.auditLog.refusals.WithLabelValues("a", limit)
		before := count(refusals)
		err := call()
		require.Error(t, err, path)
		e := requireReason(t, err, want)
		require.Equal(t, limit, e.Metadata["limit"], path)
		require.Positive(t, e.RetryDelay(), path)
		require.Contains(t, log.String(), "outcome=limited principal=a ", path)
		require.Greater(t, count(refusals), before, path)
	}
}

func TestA15A17QueueShareHoldsOnEveryPath(t *testing.T) {
	h, refused := quotaHarness(t, "queues", func(c *Config) { c.MaxQueues = 12 })
	ctx, a := t.Context(), h.principal("a", "producer:*", "admin:b.a*")
	// The queues have the other tenant's prefix, and still count only toward their creator.
	var created atomic.Int64
	var wg sync.WaitGroup
	for i := range 12 {
		wg.Go(func() {
			if h.send(a, "b.a"+strconv.Itoa(i), 1) == nil {
				created.Add(1)
			}
		})
	}
	wg.Wait()
	require.EqualValues(t, 6, created.Load())
	queues, _, err := h.ListQueues(ctx, Caller{}, Page{})
	require.NoError(t, err)
	own := queues[0].Name
	s := h.completion(own, NewMessage{Queue: "b.anew"})
	for path, call := range map[string]func() error{
		"enqueue":   func() error { return h.send(a, "b.anew", 1) },
		"batch":     func() error { return errorOf(h.Enqueue(ctx, a, []NewMessage{{Queue: "x"}, {Queue: "y"}})) },
		"follow-up": func() error { return h.applyAs(a, s) },
		"declare":   func() error { return errorOf(h.DeclareQueue(ctx, a, Declaration{Name: "b.anew"})) },
		"create":    func() error { return errorOf(h.CreateQueue(ctx, a, QueueSpec{Name: "b.anew"})) },
		"schedule": func() error {
			return errorOf(h.PutSchedule(ctx, a, ScheduleSpec{Queue: "b.anew", Name: "s", Cron: "@yearly"}))
		},
	} {
		refused(path, ReasonQueueLimit, call)
	}
	_ = requireReason(t, errorOf(h.CreateQueue(ctx, a, QueueSpec{Name: own})), ReasonQueueExists)

	for _, q := range queues[1:3] {
		require.NoError(t, errorOf(h.DeleteQueue(ctx, Caller{}, q.Name, true)))
	}
	require.NoError(t, h.applyAs(a, s), "a deletion frees room, and the claim is still valid")
	require.NoError(t, h.send(a, "last", 1))
	refused("after a recount", ReasonQueueLimit, func() error { return h.send(a, "x", 1) })
	b := h.principal("b", "admin:b.*")
	h.requireServes(b, "b.1")
	h.requireServes(b, "b.2")
}

func TestA17QuotasOfOperatorsAndExplicitLimits(t *testing.T) {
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
		h := newHarness(t, func(c *Config) { c.MaxQueues, c.PrincipalLimits = 6, auth.Limits{Queues: 2, Messages: 3} })
		var c Caller
		if test.grant != "" {
			c = h.principal("a", test.grant)
			c.Principal.Limits = auth.Limits{Queues: test.own, Messages: 2 * max(test.own, 0)}
			if test.own < 0 {
				c.Principal.Limits.Messages = auth.Unlimited
			}
		}
		for i := range test.want {
			require.NoError(t, h.send(c, strconv.Itoa(i), 1), name)
		}
		_ = requireReason(t, h.send(c, "extra", 1), ReasonQueueLimit)
	}
}

func TestA15A17MessageQuotaHoldsOnEveryPath(t *testing.T) {
	h, refused := quotaHarness(t, "messages", func(c *Config) { c.PrincipalLimits.Messages = 4 })
	ctx, a := t.Context(), h.principal("a", "admin:a.*")
	require.NoError(t, h.send(a, "a.1", 4))
	require.NoError(t, h.applyAs(a, h.completion("a.1")))
	for range 2 {
		dead := h.completion("a.1")
		dead.Action = storage.ActionDeadLetter
		require.NoError(t, h.applyAs(a, dead))
	}
	require.NoError(t, errorOf(h.PutSchedule(ctx, a, ScheduleSpec{Queue: "a.1", Name: "s", Cron: "@yearly"})))
	require.NoError(t, h.send(a, "a.2", 3))

	s := h.completion("a.1", messagesTo("a.2", 2)...)
	inState := func(s storage.State) BulkRequest {
		return BulkRequest{Queue: "a.1", Filter: Filter{States: []storage.State{s}}}
	}
	redrive := RedriveRequest{BulkRequest: inState(storage.StateDead)}
	stored, err := h.lookup(ctx, Caller{}, "a.1", "s")
	require.NoError(t, err)
	for path, call := range map[string]func() error{
		"enqueue":   func() error { return h.send(a, "a.1", 1) },
		"new queue": func() error { return h.send(a, "a.3", 1) },
		"follow-up": func() error { return h.applyAs(a, s) },
		"redrive":   func() error { return errorOf(h.Redrive(ctx, a, redrive)) },
		"replay":    func() error { return errorOf(h.Replay(ctx, a, inState(storage.StateCompleted))) },
		"run":       func() error { return errorOf(h.RunSchedule(ctx, a, "a.1", "s", "")) },
		"tick":      func() error { return errorOf(h.enqueueStoredTick(ctx, stored.def, time.Now())) },
	} {
		refused(path, ReasonQueueFull, call)
	}
	_ = requireReason(t, errorOf(h.GetQueue(ctx, a, "a.3")), ReasonQueueNotFound)
	h.requireServes(h.principal("b", "admin:b.*"), "b.1")

	s.FollowUps = s.FollowUps[:1]
	require.NoError(t, h.applyAs(a, s), "the follow-up takes the room of the completed message")
	require.NoError(t, h.applyAs(a, h.completion("a.2")))
	res, err := h.Redrive(ctx, a, redrive)
	require.NoError(t, err)
	require.Equal(t, BulkResult{Count: 1, More: true}, res)
}

func TestL3FollowUpsObeyMaxMessages(t *testing.T) {
	h := newHarness(t, func(c *Config) { c.QueueDefaults.MaxMessages = 3 })
	h.add(3)
	require.NoError(t, h.send(Caller{}, "next", 2))
	first, second := h.completion("q", NewMessage{Queue: "next"}), h.completion("q", NewMessage{Queue: "next"})
	for _, ms := range [][]NewMessage{messagesTo("next", 2), messagesTo("q", 2), messagesTo("new", 4)} {
		s := first
		s.FollowUps = ms
		require.Contains(t, requireReason(t, h.apply(s), ReasonQueueFull).Message, "the claim is still held")
	}
	require.NoError(t, h.apply(h.completion("q", NewMessage{Queue: "q"})), "a worker can replace its message in a full queue")
	_ = requireReason(t, h.send(Caller{}, "q", 1), ReasonQueueFull)

	resp := h.work().roundTrip(&WorkRequest{Sequence: 1, Settlements: []Settlement{first, second}})
	require.NoError(t, resp.Settled[0].Err)
	_ = requireReason(t, resp.Settled[1].Err, ReasonQueueFull)
	repeated, _, err := h.SettleOne(t.Context(), Caller{}, first)
	require.NoError(t, err, "a repeated completion needs no room")
	require.Equal(t, resp.Settled[0].FollowUps, repeated.FollowUps)

	require.NoError(t, h.apply(h.completion("next")))
	require.NoError(t, h.apply(second))
}

func TestL3RedriveObeysMaxMessagesUnlessItUnblocks(t *testing.T) {
	for ordering, full := range map[storage.OrderingMode]bool{storage.OrderingSkipDead: true, storage.OrderingBlockOnDead: false} {
		h := newHarness(t, func(c *Config) { c.QueueDefaults.MaxMessages, c.QueueDefaults.Ordering = 1, ordering })
		h.add(1)
		require.NoError(t, h.apply(Settlement{Queue: "q", Claim: RefOf(h.take()), Action: storage.ActionDeadLetter}))
		h.add(1)
		_, err := h.Redrive(t.Context(), Caller{}, RedriveRequest{BulkRequest: BulkRequest{Queue: "q", Filter: Filter{States: []storage.State{storage.StateDead}}}})
		if full {
			_ = requireReason(t, err, ReasonQueueFull)
		} else {
			require.NoError(t, err)
		}
	}
}

func TestA17FollowUpsCountTowardTheRate(t *testing.T) {
	h := limitedHarness(t, auth.Limits{Rate: 1})
	h.add(4)
	c, next := h.principal("a", "admin:q"), NewMessage{Queue: "q"}
	res, err := h.Settle(t.Context(), c, []Settlement{h.completion("q", next), h.completion("q", next)})
	require.NoError(t, err)
	require.NoError(t, res.Items[0].Err)
	require.NoError(t, res.Items[1].Err, "one request is one call")

	limited := h.completion("q", next)
	res, err = h.Settle(t.Context(), c, []Settlement{limited, h.completion("q")})
	require.NoError(t, err)
	require.Equal(t, "rate", requireReason(t, res.Items[0].Err, ReasonPrincipalLimit).Metadata["limit"])
	require.NoError(t, res.Items[1].Err)
	require.Equal(t, 1, count(h.env.auditLog.refusals.WithLabelValues("a", "rate")))
	require.NoError(t, h.apply(limited), "the claim is still valid")
}

func TestA17StoredSchedulesAreLimitedPerPrincipal(t *testing.T) {
	h, refused := quotaHarness(t, "schedules", func(c *Config) { c.MaxSchedules = 2 })
	put := func(principal, queue string) error {
		return errorOf(h.PutSchedule(t.Context(), h.principal(principal, "producer:*"), ScheduleSpec{Queue: queue, Name: "s", Cron: "@yearly"}))
	}
	for _, queue := range []string{"1", "2", "2"} {
		require.NoError(t, put("a", queue))
	}
	refused("put", ReasonScheduleLimit, func() error { return put("a", "3") })
	require.NoError(t, put("b", "3"))
}
