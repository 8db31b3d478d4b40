package ops

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"log/slog"
	"net"
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/test/bufconn"
	"google.golang.org/protobuf/proto"
	driversqlite "modernc.org/sqlite"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/server"
	"github.com/queuebox/queuebox/storage/sqlite"
	"github.com/queuebox/queuebox/test/testutil/need"
)

// errVirtualNow is the result of registering the SQL function virtual_now.
var errVirtualNow = driversqlite.RegisterScalarFunction("virtual_now", 0, func(*driversqlite.FunctionContext, []driver.Value) (driver.Value, error) {
	return time.Now().UnixMicro(), nil
})

const (
	hourMs  = 60 * 60 * 1000
	monthMs = 30 * 24 * hourMs
)

// job is a message for the queue "jobs".
type job = queueboxv1.EnqueueRequest

// scene is a server with the queue "jobs". It shares a virtual clock with its database and the CLI.
type scene struct {
	*fixture

	server *server.Server
	// placeholders holds the values for a command from the documentation.
	placeholders map[string]string
}

// withScene runs test as a parallel subtest.
func withScene(t *testing.T, name string, test func(*scene)) {
	t.Helper()
	t.Run(name, func(t *testing.T) {
		t.Parallel()
		synctest.Test(t, func(t *testing.T) { test(newScene(t)) })
	})
}

// withLongScene is like withScene, for a scene that the quick suite leaves out.
func withLongScene(t *testing.T, name string, test func(*scene)) {
	t.Helper()
	if testing.Short() {
		t.Run(name, func(t *testing.T) { need.Slow(t, "simulates minutes of traffic") })
		return
	}
	withScene(t, name, test)
}

func newScene(t *testing.T) *scene {
	t.Helper()
	require.NoError(t, errVirtualNow)
	path := filepath.Join(t.TempDir(), "queuebox.db")
	store, err := sqlite.Open(t.Context(), sqlite.Config{Path: path, ClockExpr: "virtual_now()"})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, store.Close()) })
	cfg := server.DefaultConfig()
	cfg.Store = store
	cfg.Registry = prometheus.NewRegistry()
	cfg.Logger = slog.New(slog.NewTextHandler(t.Output(), &slog.HandlerOptions{Level: slog.LevelWarn}))
	srv, err := server.New(cfg)
	require.NoError(t, err)
	lis := bufconn.Listen(1 << 16)
	var serving sync.WaitGroup
	serving.Go(func() {
		if err := srv.Serve(t.Context(), lis); err != nil {
			t.Error(err)
		}
	})
	t.Cleanup(serving.Wait)

	dial := func(ctx context.Context, _ string) (net.Conn, error) { return lis.DialContext(ctx) }
	s := &scene{
		fixture:      newFixture(t, "127.0.0.1:7420", grpc.WithContextDialer(dial)),
		server:       srv,
		placeholders: map[string]string{"QUEUE": "jobs"},
	}
	s.path = path
	s.env.Dial = dial
	s.ok("queues", "create", "jobs")
	return s
}

// set changes settings of the queue.
func (s *scene) set(flags ...string) {
	s.t.Helper()
	s.ok(append([]string{"queues", "update", "jobs"}, flags...)...)
}

// add enqueues n copies of j.
func (s *scene) add(n int, j *job) {
	s.t.Helper()
	batch := &queueboxv1.BatchEnqueueRequest{}
	for range n {
		next := proto.CloneOf(j)
		next.Queue = "jobs"
		batch.Requests = append(batch.Requests, next)
	}
	_, err := s.BatchEnqueue(s.t.Context(), batch)
	require.NoError(s.t, err)
}

// take claims up to n messages.
func (s *scene) take(n int32, leaseMs int64) []*queueboxv1.ClaimedMessage {
	s.t.Helper()
	out, err := s.Claim(s.t.Context(), &queueboxv1.ClaimRequest{Queue: "jobs", WorkerId: "worker-1", MaxMessages: n, LeaseMs: leaseMs})
	require.NoError(s.t, err)
	return out.GetMessages()
}

// start enqueues j ahead of the ready messages, and claims it for an hour.
func (s *scene) start(j *job) *queueboxv1.ClaimedMessage {
	s.t.Helper()
	j.Priority = 1
	s.add(1, j)
	claimed := s.take(1, hourMs)
	require.Len(s.t, claimed, 1)
	return claimed[0]
}

func idOf(m *queueboxv1.ClaimedMessage) string { return m.GetMessage().GetMessageId() }

func (s *scene) complete(ms ...*queueboxv1.ClaimedMessage) {
	s.t.Helper()
	for _, m := range ms {
		_, err := s.Complete(s.t.Context(), &queueboxv1.CompleteRequest{Queue: "jobs", MessageId: idOf(m), ClaimToken: m.GetClaimToken()})
		require.NoError(s.t, err)
	}
}

func (s *scene) retry(m *queueboxv1.ClaimedMessage, delayMs int64) {
	s.t.Helper()
	_, err := s.Retry(s.t.Context(), &queueboxv1.RetryRequest{Queue: "jobs", MessageId: idOf(m), ClaimToken: m.GetClaimToken(), DelayMs: &delayMs, Error: "timeout"})
	require.NoError(s.t, err)
}

func (s *scene) reject(m *queueboxv1.ClaimedMessage, text string) {
	s.t.Helper()
	_, err := s.DeadLetter(s.t.Context(), &queueboxv1.DeadLetterRequest{Queue: "jobs", MessageId: idOf(m), ClaimToken: m.GetClaimToken(), Error: text})
	require.NoError(s.t, err)
}

// refuse stores a refused message from a client transaction.
func (s *scene) refuse(queue, key string) {
	s.t.Helper()
	db, err := sql.Open("sqlite", "file:"+s.path+"?_pragma=busy_timeout(60000)")
	require.NoError(s.t, err)
	_, err = db.ExecContext(s.t.Context(), `INSERT INTO incoming (queue, payload, idempotency_key, refused, refusal) VALUES (?, x'6869', ?, 1, 'too large')`, queue, key)
	require.NoError(s.t, err)
	require.NoError(s.t, db.Close())
}

// problems returns the findings of explain that are problems.
func (s *scene) problems() (found []map[string]any) {
	s.t.Helper()
	for _, queue := range s.objects("explain") {
		for _, f := range queue["findings"].([]any) {
			if finding := f.(map[string]any); finding["problem"] == true {
				found = append(found, finding)
			}
		}
	}
	return found
}
