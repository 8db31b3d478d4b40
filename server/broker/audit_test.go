package broker

import (
	"context"
	"log/slog"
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
