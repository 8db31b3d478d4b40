package broker

import (
	"context"
	"log/slog"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/storage"
)

func TestA9AuditRecords(t *testing.T) {
	var log strings.Builder
	h, ctx := newHarness(t, func(c *Config) {
		c.AuditLogger = slog.New(slog.NewTextHandler(&log, nil))
		c.Origin = func(context.Context) (string, string) { return "host:1", "r" }
	}), t.Context()
	admin, producer := h.principal("ann", "admin:q"), h.principal("pat", "producer:q")
	expect := func(head, details string) {
		t.Helper()
		require.Equal(t, 1, strings.Count(log.String(), "\n"), log.String())
		if _, name, ok := strings.Cut(head, "principal="); ok {
			details = "credential=token:" + name[:1] + " " + details
		}
		require.Contains(t, log.String(), "msg=audit "+head+" peer=host:1 request_id=r "+details)
		require.NotContains(t, log.String(), "secret")
		log.Reset()
	}
	admin.Principal.Credential, producer.Principal.Credential = "token:a", "token:p"
	_, _ = h.EnqueueOne(ctx, producer, NewMessage{Queue: "q", IdempotencyKey: "secret"})
	expect("action=CreateQueue outcome=ok principal=pat queue=q", "params.implicit=true")
	_, _ = h.DeleteQueue(ctx, producer, "q", true)
	expect("action=DeleteQueue outcome=denied principal=pat queue=q", `cause="DeleteQueue requires the admin role`)
	_, _ = h.DeleteQueue(ctx, admin, "q", false)
	expect("action=DeleteQueue outcome=failed principal=ann queue=q", "params.force=false cause=QUEUE_NOT_EMPTY")
	_, _, _ = h.ListMessages(ctx, admin, ListRequest{Queue: "q", IncludePayload: true, Filter: Filter{ErrorContains: "secret"}})
	expect("action=ReadPayloads outcome=ok principal=ann queue=q", "params.filter.error_contains=(hidden)")
	_, _ = h.Cancel(ctx, admin, CancelRequest{Queue: "q", IdempotencyKey: "secret"})
	expect("action=Cancel outcome=ok principal=ann queue=q", "params.message_id=m")
	_, _ = h.Purge(ctx, admin, BulkRequest{Queue: "q", Filter: Filter{States: []storage.State{storage.StateCancelled}}})
	expect("action=PurgeMessages outcome=ok principal=ann queue=q", "params.filter.states=[cancelled] params.max_messages=0 params.dry_run=false params.count=1")
	h.AuthenticationFailed(ctx, "Claim", "unknown token")
	expect("action=Claim outcome=unauthenticated", `cause="unknown token"`)

	// An invalid request fails before authorization. Logging it would let any principal flood the log.
	_, _ = h.DeleteQueue(ctx, producer, "", true)
	_, _ = h.CreateQueue(ctx, producer, QueueSpec{Name: "q", Settings: storage.QueueSettings{DefaultLease: -1}})
	_, _, _ = h.ListMessages(ctx, admin, ListRequest{Queue: "q"})
	require.Empty(t, log.String())
}

func TestA9FloodIsSummarized(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		e := &env{auditLog: newAuditLog(&Config{Logger: slog.New(slog.NewTextHandler(&log, nil))}, newMetrics(0))}
		b, c := &Broker{env: e}, Caller{Principal: auth.Unrestricted("p"), action: actPauseQueue}
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		go e.auditLog.run(ctx)
		flood := func(n int) {
			for range n {
				b.AuthenticationFailed(ctx, "Claim", "unknown token")
				e.audit(ctx, c, "q", nil)
			}
		}
		flood(500)
		require.Error(t, e.deny(ctx, &c, "q"))
		time.Sleep(auditSummaryInterval)
		synctest.Wait()
		flood(150)
		stop()
		synctest.Wait()
		for text, want := range map[string]int{
			"unknown token": 200, "outcome=ok": 650, "outcome=denied": 1,
			"outcome=unauthenticated suppressed=400\n": 1, "outcome=unauthenticated suppressed=50\n": 1,
		} {
			require.Equal(t, want, strings.Count(log.String(), text), text)
		}
		require.Equal(t, 650, count(e.auditLog.events.WithLabelValues("unauthenticated")))
	})
}

func TestA9OnePrincipalsFloodDoesNotHideAnother(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		e := &env{auditLog: newAuditLog(&Config{Logger: slog.New(slog.NewTextHandler(&log, nil))}, newMetrics(0))}
		deny := func(name string, n int) {
			for range n {
				require.Error(t, e.deny(t.Context(), &Caller{Principal: &auth.Principal{Name: name}, action: actPauseQueue}, "q"))
			}
		}
		deny("mallory", auditBurst+7)
		deny("alice", 1)
		require.Equal(t, auditBurst, strings.Count(log.String(), "principal=mallory"))
		require.Contains(t, log.String(), "outcome=denied principal=alice")

		for i := range 2 * maxRejectionLogs {
			deny(strconv.Itoa(i), 1)
		}
		require.Len(t, e.auditLog.rejections, maxRejectionLogs+1, "further principals share one limiter")
		go e.auditLog.run(t.Context())
		time.Sleep(2 * auditSummaryInterval)
		synctest.Wait()
		require.Contains(t, log.String(), "outcome=denied principal=mallory suppressed=7\n")
		require.Empty(t, e.auditLog.rejections, "idle limiters are discarded")
	})
}

func TestA9AuditFollowsTheDataReturned(t *testing.T) {
	var log strings.Builder
	h, ctx := newHarness(t, longWaits, func(c *Config) { c.AuditLogger = slog.New(slog.NewTextHandler(&log, nil)) }), t.Context()
	h.add(2)
	with, without := complete(h.take()), complete(h.take())
	with.Result = []byte("secret")
	require.NoError(t, h.apply(with))
	require.NoError(t, h.apply(without))
	_, err := h.PutSchedule(ctx, Caller{}, ScheduleSpec{Queue: "q", Name: "s", Cron: "0 0 29 2 *", Payload: []byte("secret")})
	require.NoError(t, err)

	// Each read returns the content that it obtained. A denied read returns none.
	reads := map[string]func(c Caller, id string, payload bool) []byte{
		"GetMessage": func(c Caller, id string, payload bool) []byte {
			m, _ := h.GetMessage(ctx, c, "q", id, payload)
			return slices.Concat(m.Payload, m.Result, m.Checkpoint)
		},
		"ListMessages": func(c Caller, id string, payload bool) (content []byte) {
			ms, _, _ := h.ListMessages(ctx, c, ListRequest{Queue: "q", IncludePayload: payload, Filter: Filter{MessageIDs: []string{id}}})
			for _, m := range ms {
				content = slices.Concat(content, m.Payload, m.Result, m.Checkpoint)
			}
			return content
		},
		"WaitMessage": func(c Caller, id string, _ bool) []byte {
			res, _ := h.WaitMessage(ctx, c, Target{Queue: "q", MessageID: id}, 0)
			return res.Result
		},
		"GetSchedule": func(c Caller, _ string, payload bool) []byte {
			s, _ := h.GetSchedule(ctx, c, "q", "s", payload)
			return s.Payload
		},
	}
	check := func(name string, c Caller, id string, payload, want bool) {
		t.Helper()
		log.Reset()
		require.Equal(t, want, len(reads[name](c, id, payload)) > 0, name)
		require.Equal(t, want, strings.Contains(log.String(), "action=ReadPayloads outcome=ok principal=p queue=q"), "%s: %s", name, &log)
		require.NotContains(t, log.String(), "secret")
	}
	admin := h.principal("p", "admin:q")
	for name := range reads {
		check(name, admin, with.Claim.MessageID, true, true)
		check(name, admin, with.Claim.MessageID, false, name == "GetMessage" || name == "WaitMessage")
		check(name, admin, without.Claim.MessageID, false, false)
		for _, grant := range []string{"observer:q", "operator:q"} {
			check(name, h.principal("p", grant), with.Claim.MessageID, true, false)
			check(name, h.principal("p", grant), with.Claim.MessageID, false, false)
		}
	}
	admin.OmitResults = true
	check("GetMessage", admin, with.Claim.MessageID, false, false)
	check("GetMessage", admin, with.Claim.MessageID, true, true)

	log.Reset()
	require.NotEmpty(t, reads["WaitMessage"](h.principal("p", "producer:q"), with.Claim.MessageID, false))
	require.Empty(t, log.String(), "a producer's wait is routine")
}
