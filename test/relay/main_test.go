// Package relay tests sources, routers and destinations with the built server, PostgreSQL and real
// message brokers. The tests run only with -relay; see docs/internals/testing.md.
package relay

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/google/uuid"
	"github.com/stretchr/testify/require"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/e2e"
	"github.com/queuebox/queuebox/test/testutil/dbserver"
)

var enabled = flag.Bool("relay", false, "run the tests, which start message brokers")

// The brokers that all tests share. Only a test that does not call t.Parallel may interrupt one.
var (
	kafkaBroker  = &sharedBroker{start: dbserver.StartKafka}
	rabbitBroker = &sharedBroker{start: dbserver.StartRabbitMQ}
	natsBroker   = &sharedBroker{start: dbserver.StartNATS}
)

func TestMain(m *testing.M) {
	if flag.Parse(); !*enabled {
		fmt.Println("skipped: run make test SUITE=relay")
		return
	}
	code := e2e.Main(m)
	for _, b := range []*sharedBroker{kafkaBroker, rabbitBroker, natsBroker} {
		for _, cleanup := range slices.Backward(b.owner.cleanups) {
			cleanup()
		}
	}
	os.Exit(code)
}

// sharedBroker is a broker that starts on first use and runs until all tests have ended.
type sharedBroker struct {
	start func(testing.TB) *dbserver.Broker

	mu     sync.Mutex
	owner  brokerOwner
	broker *dbserver.Broker
}

// brokerOwner reports failures to the test that is starting a broker, but leaves the broker's
// cleanup to TestMain.
type brokerOwner struct {
	testing.TB

	cleanups []func()
}

func (o *brokerOwner) Cleanup(f func()) { o.cleanups = append(o.cleanups, f) }

// get returns the running broker, and restarts it if it was killed. It skips the test if the broker
// is not installed.
func (s *sharedBroker) get(t *testing.T) *dbserver.Broker {
	t.Helper()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.owner.TB = t; s.broker == nil {
		s.broker = s.start(&s.owner)
	} else if !s.broker.Running() {
		s.broker.Start()
	}
	return s.broker
}

// replica is a server process with a relay configuration.
type replica struct {
	*e2e.Server

	client     *e2e.Client
	configFile string
	// inbox is the URL of the inbox listener, without a path.
	inbox string
}

// startReplica starts a server on a database, such as e2e.Postgres(t).URL. config has the YAML of
// the relay's sections. Queues retry after 50 to 200 ms unless config says otherwise.
func startReplica(t *testing.T, storage, config string, args ...string) *replica {
	t.Helper()
	inbox := e2e.FreeAddr(t)
	r := &replica{configFile: filepath.Join(t.TempDir(), "queuebox.yaml"), inbox: "http://" + inbox}
	require.NoError(t, os.WriteFile(r.configFile, []byte(config), 0o600))
	r.Server = e2e.Start(t, e2e.Options{Storage: storage, Args: append([]string{
		"--config", r.configFile, "--inbox-listen", inbox, "--queue-min-lease=50ms", "--queue-retry-min=50ms", "--queue-retry-max=200ms",
	}, args...)})
	r.client = r.Client(t)
	return r
}

// stop shuts the replica down gracefully.
func (r *replica) stop(t *testing.T) {
	t.Helper()
	r.Signal(syscall.SIGTERM)
	_, err := r.ExitCode(patience)
	require.NoError(t, err)
}

// enqueue stores a message and returns its id.
func (r *replica) enqueue(t *testing.T, req *queueboxv1.EnqueueRequest) string {
	t.Helper()
	out, err := r.client.Enqueue(t.Context(), req)
	require.NoError(t, err)
	return out.GetMessageId()
}

// messages returns up to 500 messages of a queue with their payloads. Without states, it returns
// messages in any state.
func (r *replica) messages(t *testing.T, queue string, states ...queueboxv1.MessageState) (all []*queueboxv1.Message) {
	t.Helper()
	out, err := r.client.Admin.ListMessages(t.Context(), &queueboxv1.ListMessagesRequest{
		Queue: queue, PageSize: 500, Filter: &queueboxv1.MessageFilter{States: states},
	})
	require.NoError(t, err)
	for _, m := range out.GetMessages() {
		got, err := r.client.Admin.GetMessage(t.Context(), &queueboxv1.GetMessageRequest{Queue: queue, MessageId: m.GetMessageId(), IncludePayload: true})
		require.NoError(t, err)
		all = append(all, got.GetMessage())
	}
	return all
}

// count returns the sum of a metric's samples that have all the labels, such as `status="sent"`.
func (r *replica) count(t *testing.T, metric string, labels ...string) int {
	t.Helper()
	value, _ := r.Metric(t, metric, labels...)
	return int(value)
}

// await waits until a metric, as count returns it, is at least n.
func (r *replica) await(t *testing.T, n int, metric string, labels ...string) {
	t.Helper()
	eventually(t, fmt.Sprintf("%s%s to reach %d", metric, labels, n), func() bool { return r.count(t, metric, labels...) >= n })
}

// patience limits each wait. It only detects hangs.
const patience = 2 * time.Minute

// eventually polls condition until it is true.
func eventually(t *testing.T, what string, condition func() bool) {
	t.Helper()
	for end := time.Now().Add(patience); !condition(); time.Sleep(25 * time.Millisecond) {
		require.True(t, time.Now().Before(end), "timed out waiting for %s", what)
	}
}

// uniqueName returns a name for a topic, queue or stream on a shared broker.
func uniqueName() string { return "t" + uuid.NewString()[:8] }
