package ops

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"net"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/alecthomas/kong"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/internal/config"
	"github.com/queuebox/queuebox/server"
	"github.com/queuebox/queuebox/server/servertest"
	"github.com/queuebox/queuebox/storage/sqlite"
	"github.com/queuebox/queuebox/test/testutil/leaktest"
	"github.com/queuebox/queuebox/test/testutil/need"
)

func TestMain(m *testing.M) { leaktest.Main(m) }

// fixture runs commands against a server and provides gRPC stubs for setup and verification.
type fixture struct {
	queueboxv1.WorkerServiceClient
	queueboxv1.ProducerServiceClient

	t     *testing.T
	addr  string
	path  string // of the SQLite file, if serve started the server
	admin queueboxv1.AdminServiceClient
	// env is the environment in which commands run. By default it is non-interactive and standard
	// input is empty.
	env Env
}

// serve starts a server on a temporary SQLite file.
func serve(t *testing.T, configure ...func(*server.Config)) *fixture {
	t.Helper()
	path := filepath.Join(t.TempDir(), "queuebox.db")
	store, err := sqlite.Open(t.Context(), sqlite.Config{Path: path})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, store.Close()) })
	cfg := server.DefaultConfig()
	cfg.Store = store
	cfg.Registry = prometheus.NewRegistry()
	cfg.DrainTimeout = 10 * time.Millisecond
	cfg.Logger = slog.New(slog.DiscardHandler)
	for _, f := range configure {
		f(&cfg)
	}
	addr, _ := servertest.Serve(t, cfg, servertest.AnyPort)
	b := newFixture(t, addr)
	b.path = path
	return b
}

func listen(t *testing.T) net.Listener {
	t.Helper()
	lis, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(t, err)
	return lis
}

// newFixture returns a fixture that connects to addr. It does not start a server.
func newFixture(t *testing.T, addr string, options ...grpc.DialOption) *fixture {
	t.Helper()
	conn, err := grpc.NewClient(addr, append(options, grpc.WithTransportCredentials(insecure.NewCredentials()))...)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, conn.Close()) })
	return &fixture{
		WorkerServiceClient: queueboxv1.NewWorkerServiceClient(conn), ProducerServiceClient: queueboxv1.NewProducerServiceClient(conn),
		t: t, addr: addr, admin: queueboxv1.NewAdminServiceClient(conn), env: Env{Stdin: strings.NewReader(""), Piped: true, RetryDelay: time.Millisecond},
	}
}

// outcome holds a command's output and error.
type outcome struct {
	stdout, stderr string
	err            error
}

// run parses and executes a command line.
func (b *fixture) run(args ...string) outcome {
	b.t.Helper()
	var stdout, stderr bytes.Buffer
	env := b.env
	env.Stdout, env.Stderr = &stdout, &stderr
	if env.NewContext == nil {
		env.NewContext = func() (context.Context, context.CancelFunc) { return context.WithCancel(b.t.Context()) }
	}
	ctx, err := parser(b.t, &env, []string{"QUEUEBOX_SERVER=" + b.addr}, onlyCommand(args[0])).Parse(args)
	if err != nil {
		return outcome{err: UsageError{err}}
	}
	err = ctx.Run()
	return outcome{stdout.String(), stderr.String(), err}
}

// commandLine holds every command of this package.
type commandLine struct {
	Commands

	Relay struct {
		Replay ReplayRejectedCmd `cmd:""`
	} `cmd:""`
}

func parser(t *testing.T, env *Env, environ []string, options ...kong.Option) *kong.Kong {
	t.Helper()
	options = append(options, kong.Bind(env), config.Durations(), Limits(), Conditions(), kong.Resolvers(config.NewLoader(environ)),
		kong.Exit(func(int) { t.Error("the parser exits") }))
	p, err := kong.New(&commandLine{}, options...)
	require.NoError(t, err)
	return p
}

// onlyCommand omits the other commands from a parser, because building them all takes longer than
// running one.
func onlyCommand(name string) kong.Option {
	var others []string
	for field := range reflect.TypeFor[Commands]().Fields() {
		if !strings.EqualFold(field.Name, name) {
			others = append(others, field.Name)
		}
	}
	return kong.IgnoreFields(`^commandLine\.(` + strings.Join(others, "|") + ")$")
}

// ok runs a command that must succeed and returns what it printed.
func (b *fixture) ok(args ...string) string {
	b.t.Helper()
	got := b.run(args...)
	require.NoError(b.t, got.err, "%v\n%s", args, got.stderr)
	return got.stdout
}

// objects runs a command with -o json and decodes each line.
func (b *fixture) objects(args ...string) []map[string]any {
	b.t.Helper()
	return objects(b.t, b.ok(append(args, "-o", "json")...))
}

func objects(t *testing.T, text string) []map[string]any {
	t.Helper()
	var out []map[string]any
	for line := range strings.Lines(text) {
		var object map[string]any
		decoder := json.NewDecoder(strings.NewReader(line))
		require.NoError(t, decoder.Decode(&object), line)
		_, err := decoder.Token()
		require.ErrorIs(t, err, io.EOF, line)
		out = append(out, object)
	}
	return out
}

// object runs a command with -o json and decodes its output, which must be exactly one line.
func (b *fixture) object(args ...string) map[string]any {
	b.t.Helper()
	all := b.objects(args...)
	require.Len(b.t, all, 1)
	return all[0]
}

// waitForStats waits until the server has counted the queue's messages again.
func (b *fixture) waitForStats() {
	b.t.Helper()
	need.Slow(b.t, "waits for cached statistics to expire")
	stats := func() *queueboxv1.GetQueueStatsResponse {
		out, err := b.admin.GetQueueStats(b.t.Context(), &queueboxv1.GetQueueStatsRequest{Queue: "jobs"})
		require.NoError(b.t, err)
		return out
	}
	from := stats().GetServerTime().AsTime()
	require.Eventually(b.t, func() bool { return stats().GetAsOfTime().AsTime().After(from) },
		time.Minute, 20*time.Millisecond, "queue statistics were not refreshed")
}

// enqueue puts a message into the queue "jobs" and returns its id.
func (b *fixture) enqueue(payload string) string {
	b.t.Helper()
	out, err := b.Enqueue(b.t.Context(), &queueboxv1.EnqueueRequest{Queue: "jobs", Payload: []byte(payload)})
	require.NoError(b.t, err)
	return out.GetMessageId()
}

// fill puts n messages into the queue "jobs".
func (b *fixture) fill(n int) {
	b.t.Helper()
	for n > 0 {
		var requests []*queueboxv1.EnqueueRequest
		for range min(n, 1000) {
			requests = append(requests, &queueboxv1.EnqueueRequest{Queue: "jobs", Payload: []byte("x")})
		}
		_, err := b.BatchEnqueue(b.t.Context(), &queueboxv1.BatchEnqueueRequest{Requests: requests})
		require.NoError(b.t, err)
		n -= len(requests)
	}
}

// claim claims the next message in the queue "jobs".
func (b *fixture) claim() *queueboxv1.ClaimedMessage {
	b.t.Helper()
	out, err := b.Claim(b.t.Context(), &queueboxv1.ClaimRequest{Queue: "jobs", WorkerId: "worker-1", LeaseMs: 60_000})
	require.NoError(b.t, err)
	require.Len(b.t, out.GetMessages(), 1)
	return out.GetMessages()[0]
}

// deadLetterNext claims and dead-letters the next message in "jobs".
func (b *fixture) deadLetterNext(code, text string) string {
	b.t.Helper()
	m := b.claim()
	_, err := b.DeadLetter(b.t.Context(), &queueboxv1.DeadLetterRequest{
		Queue: "jobs", MessageId: m.GetMessage().GetMessageId(), ClaimToken: m.GetClaimToken(), ReasonCode: code, Error: text,
	})
	require.NoError(b.t, err)
	return m.GetMessage().GetMessageId()
}

// requireUsage checks that err is a usage error (exit code 2) that contains want.
func requireUsage(t *testing.T, err error, want string) {
	t.Helper()
	_, ok := errors.AsType[UsageError](err)
	require.True(t, ok, "%v is not a usage error", err)
	require.ErrorContains(t, err, want)
}

// requireFailure checks that err is an operational error (exit code 1) that contains want.
func requireFailure(t *testing.T, err error, want string) {
	t.Helper()
	_, ok := errors.AsType[UsageError](err)
	require.False(t, ok, "%v is a usage error", err)
	require.ErrorContains(t, err, want)
}
