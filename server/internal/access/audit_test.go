package access_test

import (
	"context"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/admin"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/replica"
	"github.com/queuebox/queuebox/server/internal/replica/replicatest"
	"github.com/queuebox/queuebox/server/internal/schedule"
	"github.com/queuebox/queuebox/server/options"
	"github.com/queuebox/queuebox/storage"
)

func TestAudit_Records(t *testing.T) {
	var log strings.Builder
	transport := replica.Transport{Origin: func(context.Context) (string, string) { return "host:1", "r" }}
	h, ctx := replicatest.NewBehind(t, transport, func(c *options.Options) {
		c.AuditLogger = slog.New(slog.NewTextHandler(&log, nil))
	}), t.Context()
	root, producer := h.Principal("ann", "admin:q"), h.Principal("pat", "producer:q")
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
	root.Principal.Credential, producer.Principal.Credential = "token:a", "token:p"
	_, _ = h.EnqueueOne(ctx, producer, storage.NewMessage{Queue: "q", IdempotencyKey: "secret"})
	expect("action=CreateQueue outcome=ok principal=pat queue=q", "params.implicit=true")
	_, _ = h.DeleteQueue(ctx, producer, "q", "", true)
	expect("action=DeleteQueue outcome=denied principal=pat queue=q", `cause="DeleteQueue requires the admin role`)
	_, _ = h.DeleteQueue(ctx, root, "q", "", false)
	expect("action=DeleteQueue outcome=failed principal=ann queue=q", "params.force=false cause=QUEUE_NOT_EMPTY")
	_, _, _ = h.ListMessages(ctx, root, admin.ListRequest{Queue: "q", IncludePayload: true, Filter: api.Filter{ErrorContains: "secret"}})
	expect("action=ReadPayloads outcome=ok principal=ann queue=q", "params.filter.error_contains=(hidden)")
	_, _ = h.Cancel(ctx, root, api.Target{Queue: "q", IdempotencyKey: "secret"})
	expect("action=Cancel outcome=ok principal=ann queue=q", "params.message_id=m")
	_, _ = h.Purge(ctx, root, admin.BulkRequest{Queue: "q", Filter: api.Filter{States: []storage.State{storage.StateCancelled}}, All: true})
	expect("action=PurgeMessages outcome=ok principal=ann queue=q", "params.filter.states=[cancelled] params.max_messages=0 params.dry_run=false params.count=1")
	h.Access.AuthenticationFailed(ctx, "Claim", "unknown token")
	expect("action=Claim outcome=unauthenticated", `cause="unknown token"`)

	// An invalid request fails before authorization. Logging it would let any principal flood the log.
	_, _ = h.DeleteQueue(ctx, producer, "", "", true)
	_, _ = h.CreateQueue(ctx, producer, api.QueueSpec{Name: "q", Settings: api.Settings{DefaultLease: new(time.Duration(-1))}})
	_, _, _ = h.ListMessages(ctx, root, admin.ListRequest{Queue: "q"})
	require.Empty(t, log.String())
}

func TestAudit_FollowsTheDataReturned(t *testing.T) {
	var log strings.Builder
	h, ctx := replicatest.New(t, replicatest.LongWaits, func(c *options.Options) { c.AuditLogger = slog.New(slog.NewTextHandler(&log, nil)) }), t.Context()
	h.Add(2)
	with, without := replicatest.Complete(h.Take()), replicatest.Complete(h.Take())
	with.Result = []byte("secret")
	require.NoError(t, h.Apply(with))
	require.NoError(t, h.Apply(without))
	_, err := h.PutSchedule(ctx, access.Caller{}, schedule.Spec{Queue: "q", Name: "s", Cron: "0 0 29 2 *", Payload: []byte("secret")})
	require.NoError(t, err)

	// Each read returns the content that it obtained. A denied read returns none.
	reads := map[string]func(c access.Caller, id string, payload bool) []byte{
		"GetMessage": func(c access.Caller, id string, payload bool) []byte {
			m, _ := h.GetMessage(ctx, c, admin.GetRequest{Target: api.Target{Queue: "q", MessageID: id}, IncludePayload: payload})
			return slices.Concat(m.Payload, m.Result, m.Checkpoint)
		},
		"ListMessages": func(c access.Caller, id string, payload bool) (content []byte) {
			ms, _, _ := h.ListMessages(ctx, c, admin.ListRequest{Queue: "q", IncludePayload: payload, Filter: api.Filter{MessageIDs: []string{id}}})
			for _, m := range ms {
				content = slices.Concat(content, m.Payload, m.Result, m.Checkpoint)
			}
			return content
		},
		"WaitMessage": func(c access.Caller, id string, _ bool) []byte {
			res, _ := h.WaitMessage(ctx, c, api.Target{Queue: "q", MessageID: id}, 0)
			return res.Result
		},
		"GetSchedule": func(c access.Caller, _ string, payload bool) []byte {
			s, _ := h.GetSchedule(ctx, c, "q", "s", payload)
			return s.Payload
		},
	}
	check := func(name string, c access.Caller, id string, payload, want bool) {
		t.Helper()
		log.Reset()
		require.Equal(t, want, len(reads[name](c, id, payload)) > 0, name)
		require.Equal(t, want, strings.Contains(log.String(), "action=ReadPayloads outcome=ok principal=p queue=q"), "%s: %s", name, &log)
		require.NotContains(t, log.String(), "secret")
	}
	root := h.Principal("p", "admin:q")
	for name := range reads {
		check(name, root, with.Claim.MessageID, true, true)
		check(name, root, with.Claim.MessageID, false, name == "GetMessage" || name == "WaitMessage")
		check(name, root, without.Claim.MessageID, false, false)
		for _, grant := range []string{"observer:q", "operator:q"} {
			check(name, h.Principal("p", grant), with.Claim.MessageID, true, false)
			check(name, h.Principal("p", grant), with.Claim.MessageID, false, false)
		}
	}
	reads["GetMessage with OmitResult"] = func(c access.Caller, id string, payload bool) []byte {
		m, _ := h.GetMessage(t.Context(), c, admin.GetRequest{Target: api.Target{Queue: "q", MessageID: id}, IncludePayload: payload, OmitResult: true})
		return slices.Concat(m.Payload, m.Result)
	}
	check("GetMessage with OmitResult", root, with.Claim.MessageID, false, false)
	check("GetMessage with OmitResult", root, with.Claim.MessageID, true, true)

	log.Reset()
	require.NotEmpty(t, reads["WaitMessage"](h.Principal("p", "producer:q"), with.Claim.MessageID, false))
	require.Empty(t, log.String(), "a producer's wait is routine")
}
