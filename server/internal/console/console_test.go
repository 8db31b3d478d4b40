package console

import (
	"context"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker"
	"github.com/queuebox/queuebox/server/internal/console/monitor"
	"github.com/queuebox/queuebox/server/internal/replica/replicatest"
	"github.com/queuebox/queuebox/server/options"
	"github.com/queuebox/queuebox/server/relay"
	"github.com/queuebox/queuebox/storage"
)

// These tests need no browser. The tests in test/console cover the console's behavior in one.

const hostile = `<img src=x onerror="alert(1)">`

func TestConsole_EveryPageRendersAndEscapesItsData(t *testing.T) {
	ctx := t.Context()
	b := replicatest.New(t)
	stages, err := relay.Parse([]byte(`{routers: {main: {routes: [{to: ['`+hostile+`']}]}}, schedules: {nightly: {cron: 0 3 * * *, queue: main}}}`), relay.ParseOptions{})
	require.NoError(t, err)
	rl := newRelay(b, stages)
	cfg := withParts(b, rl, Config{
		Authenticate: func(*http.Request) (access.Caller, error) { return access.Caller{}, nil },
		Report: func(_ context.Context, err error) (int, *api.Error) {
			t.Log(err)
			return http.StatusBadRequest, api.AsError(err)
		},
	})
	caches := cfg.Monitor
	h := New(cfg)

	m := storage.NewMessage{Queue: hostile, Payload: []byte(hostile), OrderingKey: hostile, Attributes: map[string]string{hostile: hostile, storage.TaskAttribute: hostile}}
	sent, err := b.Enqueue(ctx, access.Caller{}, []storage.NewMessage{m, m, m})
	require.NoError(t, err)
	claim := func() storage.Claimed {
		res, err := b.Claim(ctx, access.Caller{}, broker.ClaimRequest{Queue: hostile, WorkerID: hostile, Lease: time.Minute})
		require.NoError(t, err)
		return res.Messages[0]
	}
	_, _, err = b.SettleOne(ctx, access.Caller{}, broker.Settlement{Queue: hostile, Claim: api.RefOf(claim()), Action: storage.ActionDeadLetter, Error: hostile})
	require.NoError(t, err)
	token := wireid.Token(claim().Token)
	var backlog storage.EnqueueResult
	for range 2 {
		backlog, err = b.Enqueue(ctx, access.Caller{}, slices.Repeat([]storage.NewMessage{{Queue: hostile}}, largeBacklog))
		require.NoError(t, err)
	}
	behind := wireid.Message(backlog.Items[0].Ref)
	// A page waits only a second for a summary that is not cached yet, so fill the caches first.
	require.Eventually(t, func() bool {
		s, _, _ := caches.QueueSummary(ctx, access.Caller{}, hostile)
		dead, _ := caches.DeadLetters(ctx, access.Caller{}, hostile)
		served, _ := caches.Overview(ctx, access.Caller{}, monitor.OverviewRequest{Order: monitor.WithWorkers})
		return len(s.Findings) > 0 && dead.Examined > 0 && len(served.Queues) > 0
	}, time.Minute, time.Millisecond)

	id := func(i int) string { return wireid.Message(sent.Items[i].Ref) }
	for _, c := range []struct {
		method, path string
		params       []any
		want         string
	}{
		{"GET", "/", nil, "Largest backlog"},
		{"GET", "/queue", nil, "Revoke claim"},
		{"GET", "/messages", []any{"status", "dead", "error", hostile}, "Redrive"},
		{"GET", "/message", []any{"id", id(0), "payload", "1"}, "Attempt 1 rejected the message"},
		{"GET", "/message", []any{"id", id(1)}, "Attempt 1 is running"},
		{"GET", "/message", []any{"id", id(2)}, "View blocking message"},
		{"GET", "/message", []any{"id", behind}, "The queue has 2,000 ready messages."},
		{"GET", "/message", []any{"id", behind, "ahead", "1"}, "It is behind 1,000 other messages."},
		{"GET", "/dead-letters", nil, "Rejected"},
		{"GET", "/workers", nil, "running messages"},
		{"GET", "/relay", nil, "Next run"},
		{"GET", "/schedules", nil, "Configuration file"},
		{"GET", "/system", nil, "sqlite"},
		{"GET", "/settings", nil, "Save settings"},
		{"GET", "/enqueue", nil, "Payload"},
		{"POST", "/queue/delete", nil, "Also delete unfinished messages"},
		{"POST", "/bulk/preview", []any{"op", "redrive", "status", "dead"}, "Redrive the only dead message?"},
		{"GET", "/enqueue", []any{"copy", id(0)}, "corrected copy"},
		{"POST", "/bulk/run", []any{"op", "cancel", "status", "ready", "all", 1, "count", 5}, "Cancelled 5 messages."},
		{"POST", "/bulk/run", []any{"op", "cancel", "id", id(1), "count", 1}, "1 message skipped:</b> running, and the worker was asked to stop"},
	} {
		w := httptest.NewRecorder()
		h.ServeHTTP(w, httptest.NewRequestWithContext(ctx, c.method, link(c.path, append(c.params, "queue", hostile)...), nil))
		require.Equal(t, http.StatusOK, w.Code, c.path)
		require.Contains(t, w.Body.String(), c.want, c.path)
		require.NotContains(t, w.Body.String(), "<img src=x", c.path)
		require.NotContains(t, w.Body.String(), token, c.path)
	}
	t.Run("a replay that is confirmed twice copies once", func(t *testing.T) { testReplay(t, b, h) })
	t.Run("M2 a row of dead letters acts on its own group", func(t *testing.T) { testErrorGroups(t, b, h) })
	t.Run("run now acts on the listed status", func(t *testing.T) { testRunNow(t, b, h) })
	t.Run("a run continues after a failure", func(t *testing.T) { testContinue(t, b, h) })
	t.Run("revoke spares claims made after the preview", func(t *testing.T) { testRevoke(t, b, h) })
	t.Run("an unedited copy equals the original", func(t *testing.T) { testCopy(t, b, h) })
	t.Run("DB1 a copy waits until its blocking original is purged", func(t *testing.T) { testCopyOfBlockingVersion(t, b, h) })
	t.Run("groups, replacements and checkpoints", func(t *testing.T) { testGroups(t, b, h) })
	t.Run("stored schedules", func(t *testing.T) { testStoredSchedules(t, b, rl) })
}

func TestConsole_SignInRedirectsOnlyToConsolePages(t *testing.T) {
	for _, page := range []string{"/", "/dead-letters", "/queue?queue=a%2F..%2Fb"} {
		require.Equal(t, page, localURL(page))
	}
	for _, other := range []string{"", "//evil.example", `/\evil.example`, "https://evil.example", "/\t/evil.example", "/a/..//evil", "javascript:x", "/?\r\nX: y"} {
		require.Equal(t, "/", localURL(other), other)
	}
}

func TestFormatContent(t *testing.T) {
	text := func(c *content) (all string) {
		for _, s := range c.Spans {
			all += s.Text
		}
		return all
	}
	c := formatContent([]byte(`{"id":9007199254740993,"s":"a\":[["}`))
	require.Equal(t, []string{"{", `  "id": 9007199254740993,`, `  "s": "a\":[["`, "}"}, strings.Split(text(c), "\n"))
	require.Subset(t, c.Spans, []span{{"key", `"id":`}, {"literal", "9007199254740993"}, {"string", `"a\":[["`}})

	deep := strings.Repeat("[", 5000) + strings.Repeat("]", 5000)
	require.Equal(t, deep, text(formatContent([]byte(deep))), "indentation would need 50 MB")
	c = formatContent([]byte("x" + strings.Repeat("é", maxTextBytes)))
	require.True(t, c.Truncated)
	require.Len(t, text(c), maxTextBytes-1, "the split character is dropped")
	require.Contains(t, text(formatContent([]byte{0xff, 0})), "ff 00")
}

func TestConsole_SettingsSurviveTheForm(t *testing.T) {
	want := options.Default().QueueDefaults
	want.MaxLease, want.MaxClaimsPerSecond, want.DeadRetention = 25*time.Hour+time.Millisecond, 1e-5, 0
	got := storage.QueueSettings{MaxInFlight: 7, DeadRetention: time.Hour}
	fields := settingsOf(&got)
	for i, v := range settingValues(&want) {
		require.NoError(t, fields[i].parse(v.Value))
		require.Equal(t, v.Name, api.AsError(fields[i].parse("many")).Field)
		require.NoError(t, fields[i].parse(v.Value))
	}
	require.Equal(t, want, got)
}

// newRelay returns a relay that has not been started.
func newRelay(b *replicatest.Replica, stages *relay.Config) *relay.Relay {
	b.T.Helper()
	rl, err := relay.New(stages, b.Replica, relay.Options{
		Logger: b.Options.Logger, Registry: b.Options.Registry, QueueDefaults: b.Options.QueueDefaults, MaxPayloadBytes: b.Options.MaxPayloadBytes,
	})
	require.NoError(b.T, err)
	return rl
}

// withParts fills in the fields of cfg that lead to b and rl.
func withParts(b *replicatest.Replica, rl *relay.Relay, cfg Config) Config {
	cfg.Access = b.Access
	cfg.Broker = b.Broker
	cfg.Admin = b.Admin
	cfg.Scheduler = b.Scheduler
	cfg.Diagnoser = b.Diagnoser
	cfg.Monitor = monitor.New(b.Access, b.Admin, b.Diagnoser, b.Metrics.Recovered)
	cfg.Relay = rl
	cfg.NotReady = func() string { return "" }
	return cfg
}
