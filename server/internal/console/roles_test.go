package console

import (
	"context"
	"html"
	"log/slog"
	"math"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker"
	"github.com/queuebox/queuebox/server/internal/console/monitor"
	"github.com/queuebox/queuebox/server/internal/replica/replicatest"
	"github.com/queuebox/queuebox/server/internal/schedule"
	"github.com/queuebox/queuebox/server/options"
	"github.com/queuebox/queuebox/server/relay"
	"github.com/queuebox/queuebox/storage"
)

// roleConsole is a console whose queue "q" has a dead, a completed, a running and a delayed message.
type roleConsole struct {
	t       *testing.T
	cfg     Config
	handler http.Handler
	ids     map[string]string // by status
	logFile string
}

func newRoleConsole(t *testing.T) *roleConsole {
	t.Helper()
	ctx, anyone := t.Context(), access.Caller{}
	c := &roleConsole{t: t, ids: map[string]string{}, logFile: filepath.Join(t.TempDir(), "audit")}
	log, err := os.Create(c.logFile)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, log.Close()) })
	b := replicatest.New(t, func(o *options.Options) { o.AuditLogger = slog.New(slog.NewTextHandler(log, nil)) })
	rl := newRelay(b, &relay.Config{})
	c.cfg = withParts(b, rl, Config{
		Authenticate: func(r *http.Request) (access.Caller, error) {
			grant := auth.Grant{Role: auth.Role(r.Header.Get("Role")), Pattern: "q"}
			return access.Caller{Principal: &auth.Principal{Name: "user", Credential: "token:1", Grants: []auth.Grant{grant}}}, nil
		},
		Report: func(_ context.Context, err error) (int, *api.Error) {
			return http.StatusBadRequest, api.AsError(err)
		},
	})

	c.handler = New(c.cfg)

	m := storage.NewMessage{Queue: "q", Payload: []byte("secret")}
	delayed := m
	delayed.Delay = time.Hour
	sent, err := b.Enqueue(ctx, anyone, []storage.NewMessage{m, m, m, delayed})
	require.NoError(t, err)
	for i, status := range []string{"dead", "completed", "running", "scheduled"} {
		c.ids[status] = wireid.Message(sent.Items[i].Ref)
	}
	claimed, err := b.Claim(ctx, anyone, broker.ClaimRequest{Queue: "q", MaxMessages: 3, Lease: time.Hour})
	require.NoError(t, err)
	for i, s := range []broker.Settlement{{Action: storage.ActionDeadLetter}, {Action: storage.ActionComplete, Result: []byte("secret")}} {
		s.Queue, s.Claim = "q", api.RefOf(claimed.Messages[i])
		_, _, err = b.SettleOne(ctx, anyone, s)
		require.NoError(t, err)
	}
	_, err = b.PutSchedule(ctx, anyone, schedule.Spec{Queue: "q", Name: "yearly", Cron: "0 3 1 1 *"})
	require.NoError(t, err)
	// A page waits only a second for a summary that is not cached yet, so fill the caches first.
	require.Eventually(t, func() bool {
		s, _, _ := c.cfg.Monitor.QueueSummary(ctx, anyone, "q")
		dead, _ := c.cfg.Monitor.DeadLetters(ctx, anyone, "q")
		all, _ := c.cfg.Monitor.Overview(ctx, anyone, monitor.OverviewRequest{})
		return len(s.Findings) > 0 && dead.Examined > 0 && len(all.Queues) > 0
	}, time.Minute, time.Millisecond)
	return c
}

// send returns the response to a request about the queue, and the audit records that it caused.
func (c *roleConsole) send(role auth.Role, method, path string, params ...any) (page, audit string) {
	c.t.Helper()
	before, err := os.ReadFile(c.logFile)
	require.NoError(c.t, err)
	w, r := httptest.NewRecorder(), httptest.NewRequestWithContext(c.t.Context(), method, link(path, append(params, "queue", "q")...), nil)
	r.Header.Set("Role", string(role))
	c.handler.ServeHTTP(w, r)
	after, err := os.ReadFile(c.logFile)
	require.NoError(c.t, err)
	return html.UnescapeString(w.Body.String()), string(after[len(before):])
}

// Rules: A5
func TestRoles_OperatorIsOfferedExactlyTheActionsThatWork(t *testing.T) {
	c := newRoleConsole(t)
	offered := func(role auth.Role) map[string]bool {
		var all strings.Builder
		get := func(path string, params ...any) {
			page, _ := c.send(role, "GET", path, params...)
			all.WriteString(page)
		}
		for _, path := range []string{"/", "/queue", "/dead-letters", "/settings", "/schedules"} {
			get(path)
		}
		for status, id := range c.ids {
			get("/messages", "status", status)
			get("/message", "id", id)
		}
		require.Equal(t, role == auth.Admin, strings.Contains(all.String(), "secret"), "lists preview payloads")
		found := map[string]bool{}
		pattern := regexp.MustCompile(`[?&]op=([\w-]+)|name="op" value="([\w-]+)"|"/(?:queue/)?(pause|delete|enqueue|(?:schedule|group)/\w+)\b|(Save settings|Show payload|Read-only)`)
		for _, m := range pattern.FindAllStringSubmatch(all.String(), -1) {
			found[strings.Join(m[1:], "")] = true
		}
		return found
	}
	require.Equal(t, map[string]bool{"Read-only": true}, offered(auth.Observer))
	c.cfg.ReadOnly = true
	c.handler = New(c.cfg)
	require.Equal(t, map[string]bool{"Read-only": true}, offered(auth.Operator))
	page, _ := c.send(auth.Operator, "GET", "/messages", "status", "dead")
	require.Contains(t, page, c.ids["dead"], "a read-only console still lets an operator observe")
	c.cfg.ReadOnly = false
	c.handler = New(c.cfg)

	operator, admin := offered(auth.Operator), offered(auth.Admin)
	require.Equal(t, map[string]bool{"pause": true, "run-now": true, "redrive": true, "revoke": true, "schedule/pause": true}, operator)
	requests := map[string][]any{
		"pause": {"POST", "/queue/pause"}, "delete": {"POST", "/queue/delete", "confirm", 1}, "enqueue": {"POST", "/enqueue"},
		"Save settings": {"POST", "/settings", "max_in_flight", 1}, "Show payload": {"GET", "/message/data", "id", c.ids["dead"]},
		"group/pause":    {"POST", "/group/pause", "group", "g"},
		"schedule/pause": {"POST", "/schedule/pause", "name", "yearly"}, "schedule/run": {"POST", "/schedule/run", "name", "yearly"},
	}
	for _, op := range bulkOps() {
		requests[op.Name] = []any{"POST", "/bulk/run", "op", op.Name, "status", op.statuses[0], "all", 1, "count", 1}
	}
	requests["revoke"] = append(requests["revoke"], "resume", revokeToken{newest: math.MaxInt64})
	require.Len(t, admin, len(requests))
	for name := range admin {
		r := requests[name]
		_, audit := c.send(auth.Operator, r[0].(string), r[1].(string), r[2:]...)
		require.Contains(t, audit, map[bool]string{true: "outcome=ok", false: "outcome=denied"}[operator[name]], name)
	}
}

func TestRoles_ConsoleAuditsContentAndEnqueues(t *testing.T) {
	c := newRoleConsole(t)
	id := c.ids["completed"]
	for _, r := range []struct {
		method, path string
		params       []any
		read         bool
	}{
		{"GET", "/message", []any{"id", id}, false},
		{"GET", "/enqueue", []any{"copy", id}, true},
		{"GET", "/message", []any{"id", id, "payload", 1}, true},
		{"GET", "/message/data", []any{"id", id}, true},
		{"GET", "/message/data", []any{"id", id, "part", "result"}, true},
	} {
		page, audit := c.send(auth.Admin, r.method, r.path, r.params...)
		require.Equal(t, r.read, strings.Contains(page, "secret"), r)
		require.Equal(t, r.read, strings.Contains(audit, "action=ReadPayloads outcome=ok principal=user queue=q credential=token:1 params.message_id="+id), r)
	}
	page, audit := c.send(auth.Admin, "GET", "/messages", "status", "completed")
	require.Contains(t, page, "secret")
	require.Contains(t, audit, "action=ReadPayloads outcome=ok principal=user queue=q")
	_, audit = c.send(auth.Admin, "POST", "/enqueue", "payload", `"secret"`)
	require.Regexp(t, `action=Enqueue outcome=ok principal=user queue=q credential=token:1 params.message_id=m\S+ params.status=enqueued\n$`, audit)
	require.NotContains(t, audit, "secret")
}

func TestRoles_LiveUpdatesOfAListShareOneRecord(t *testing.T) {
	c := newRoleConsole(t)
	for _, r := range []struct {
		params   []any
		recorded bool
	}{
		{[]any{"status", "dead", "done", "refresh"}, true},
		{[]any{"status", "dead", "done", "refresh"}, false},
		{[]any{"status", "dead"}, true},
		{[]any{"status", "running", "done", "refresh"}, true},
		{[]any{"status", "running", "done", "refresh"}, false},
		{[]any{"search", "secret", "done", "refresh"}, true},
		{[]any{"search", "secret", "done", "refresh"}, true},
	} {
		page, audit := c.send(auth.Admin, "GET", "/messages", r.params...)
		require.Contains(t, page, "secret")
		require.Equal(t, r.recorded, strings.Contains(audit, "action=ReadPayloads"), r)
	}
}

func TestRoles_SearchCoversPayloadsOnlyForAnAdmin(t *testing.T) {
	c := newRoleConsole(t)
	page, audit := c.send(auth.Admin, "GET", "/messages", "search", "SECRET")
	require.Contains(t, page, c.ids["dead"])
	require.Contains(t, audit, "action=ReadPayloads outcome=ok")
	page, _ = c.send(auth.Operator, "GET", "/messages", "search", "SECRET")
	require.NotContains(t, page, c.ids["dead"])
	require.Contains(t, page, "Payloads were not searched")
}
