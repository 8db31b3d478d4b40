package server

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	reflectionpb "google.golang.org/grpc/reflection/grpc_reflection_v1"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/authn"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/faults"
	"github.com/queuebox/queuebox/test/testutil/refpage"
	"github.com/queuebox/queuebox/test/testutil/testcert"
)

func containsLine(page, line string) bool { return slices.Contains(strings.Split(page, "\n"), line) }

// An outage or an unsupported schema affects readiness but not liveness.
func TestHealth_ReadinessFollowsTheDatabase(t *testing.T) {
	h := serve(t)
	client := healthpb.NewHealthClient(h.conn)
	check := func(want healthpb.HealthCheckResponse_ServingStatus, code int, text string) {
		t.Helper()
		require.Eventually(t, func() bool {
			out, err := client.Check(h.ctx(), &healthpb.HealthCheckRequest{Service: "queuebox.v1.WorkerService"})
			require.NoError(t, err)
			got, body := h.get("/readyz")
			return out.GetStatus() == want && got == code && strings.Contains(body, text)
		}, 10*time.Second, 10*time.Millisecond)
		alive, _ := h.get("/livez")
		require.Equal(t, 200, alive)
	}
	check(healthpb.HealthCheckResponse_SERVING, 200, "ok")
	require.True(t, containsLine(h.scrape(), "queuebox_ready 1"))
	h.faults.Inject(faults.Ready, faults.Fault{Refuse: true})
	check(healthpb.HealthCheckResponse_NOT_SERVING, 503, "database")
	require.True(t, containsLine(h.scrape(), "queuebox_ready 0"))
	h.faults.Inject(faults.Ready, faults.Fault{Err: storage.ErrSchema})
	check(healthpb.HealthCheckResponse_NOT_SERVING, 503, "schema")
	h.faults.Clear()
	check(healthpb.HealthCheckResponse_SERVING, 200, "ok")
}

func TestHealth_LogNamesEachCause(t *testing.T) {
	h := serve(t)
	for _, cause := range []error{syscall.ECONNREFUSED, &storage.CauseError{Cause: "read-only", Err: errors.New("secret")}} {
		h.faults.Inject(faults.Ready, faults.Fault{Err: fmt.Errorf("%w: secret: %w", storage.ErrUnavailable, cause)})
		want := cmp.Or(storage.Advice(cause), "connection refused")
		h.eventually(want, func() bool {
			h.server.checkReady(t.Context())
			_, body := h.get("/readyz")
			return strings.Contains(body, want) && !strings.Contains(body, "secret")
		})
		require.Regexp(t, `msg="not ready".*`+want, h.log.String())
	}
}

func TestHealth_ChecksAreQuiet(t *testing.T) {
	h := serve(t)
	_, err := healthpb.NewHealthClient(h.conn).Check(h.ctx(), &healthpb.HealthCheckRequest{Service: "no such service"})
	require.Error(t, err)
	require.Regexp(t, `level=DEBUG msg="finished call" .*grpc.method=Check`, h.log.String())
	require.NotRegexp(t, `level=(INFO|WARN|ERROR) msg="finished call" .*grpc.method=Check`, h.log.String())
}

func TestHealth_ReflectionNamesTheServices(t *testing.T) {
	h := serve(t)
	stream, err := reflectionpb.NewServerReflectionClient(h.conn).ServerReflectionInfo(h.ctx())
	require.NoError(t, err)
	require.NoError(t, stream.Send(&reflectionpb.ServerReflectionRequest{MessageRequest: &reflectionpb.ServerReflectionRequest_ListServices{}}))
	out, err := stream.Recv()
	require.NoError(t, err)
	var names []string
	for _, s := range out.GetListServicesResponse().GetService() {
		names = append(names, s.GetName())
	}
	require.Contains(t, names, "queuebox.v1.WorkerService")
	require.Contains(t, names, "grpc.health.v1.Health")
	require.NoError(t, stream.Send(&reflectionpb.ServerReflectionRequest{MessageRequest: &reflectionpb.ServerReflectionRequest_FileContainingSymbol{FileContainingSymbol: "queuebox.v1.ClaimRequest"}}))
	out, err = stream.Recv()
	require.NoError(t, err)
	require.NotEmpty(t, out.GetFileDescriptorResponse().GetFileDescriptorProto())
	require.NoError(t, stream.CloseSend())
}

// The metrics page lists what a running server exports. Package relay generates its own section.
func TestReference_Metrics(t *testing.T) {
	h := serve(t)
	h.enqueue("q", "x")
	_, err := h.Complete(h.ctx(), completeItem(h.claim()).GetComplete())
	require.NoError(t, err)
	stream, err := h.Heartbeat(h.ctx())
	require.NoError(t, err)
	require.NoError(t, stream.Send(&queueboxv1.HeartbeatRequest{Sequence: 1}))
	_, err = stream.Recv()
	require.NoError(t, err)
	require.NoError(t, stream.CloseSend())
	h.eventually("the queue is counted", func() bool { return h.metric(`queuebox_queue_paused{queue="q"} 0`) })
	cert, authFile := testcert.NewCA(t), filepath.Join(t.TempDir(), "auth.yaml")
	_, err = authn.CreateToken(authFile, "ops", auth.Unrestricted("ops").Grants, time.Now().Add(time.Hour))
	require.NoError(t, err)
	secure := serve(t, func(c *Config) {
		c.Security = authn.Config{CertFile: cert.CertFile, KeyFile: cert.KeyFile, AuthFile: authFile}
	})
	h.server.replica.Access.Refused(h.ctx(), nil, "Enqueue", "connections") // the metric has no series until a refusal

	rows := map[string][]string{}
	for _, s := range []*Server{h.server, secure.server} {
		families, err := s.cfg.Registry.(prometheus.Gatherer).Gather()
		require.NoError(t, err)
		for _, family := range families {
			name := family.GetName()
			help := family.GetHelp()
			require.Greater(t, len(help), 20, "%s needs a description", name)
			if name == "grpc_server_handled_total" { // a library defines its help
				help = refpage.Stable + help
			}
			var labels []string
			for _, label := range family.GetMetric()[0].GetLabel() {
				labels = append(labels, label.GetName())
			}
			section := "the diagnostic metrics"
			switch {
			case strings.HasPrefix(name, "queuebox_queue_") || name == "queuebox_problem":
				section = "the queue gauges"
			case strings.HasPrefix(name, "grpc_"):
				section = "the gRPC metrics"
			case strings.HasPrefix(help, refpage.Stable):
				section = "the stable metrics"
			}
			rows[section] = append(rows[section], refpage.MetricRow(name, strings.ToLower(family.GetType().String()), help, labels))
		}
	}
	require.Len(t, rows, 4)
	for section, metrics := range rows {
		refpage.Check(t, "../docs/reference/metrics.md", section, refpage.MetricTable(metrics))
	}
}

func TestHealth_QueueLabelsAreBounded(t *testing.T) {
	h := serve(t, func(c *Config) { c.QueueLabels = 2 })
	for _, q := range []string{"a", "b", "c", "d", "a"} {
		h.enqueue(q, "x")
	}
	scrape := h.scrape()
	require.True(t, containsLine(scrape, `queuebox_messages_enqueued_total{queue="a"} 2`))
	require.True(t, containsLine(scrape, `queuebox_messages_enqueued_total{queue="b"} 1`))
	require.True(t, containsLine(scrape, `queuebox_messages_enqueued_total{queue="(other)"} 2`))
	for line := range strings.Lines(scrape) {
		// The queue gauges have their own limit, which selects the largest queues.
		if !strings.HasPrefix(line, "queuebox_queue_") {
			require.NotContains(t, line, `queue="c"`)
		}
	}
	require.True(t, containsLine(scrape, `queuebox_messages_settled_total{outcome="completed",queue="a"} 0`), "series begin at zero")
}

func TestServesOnce(t *testing.T) {
	h := serve(t)
	h.enqueue("q", "proves that the server has started")
	lis, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer func() { _ = lis.Close() }()
	require.ErrorContains(t, h.server.Serve(t.Context(), lis), "once")
}

func TestHealth_ConfigIsChecked(t *testing.T) {
	for name, change := range map[string]func(*Config){
		"no store":               func(*Config) {},
		"no logger":              func(c *Config) { c.Logger = nil },
		"payload limit":          func(c *Config) { c.MaxPayloadBytes = 33 << 20 },
		"poll interval above 1s": func(c *Config) { c.PollInterval = 2 * time.Second },
		"no wait":                func(c *Config) { c.MaxWait = 0 },
		"no waiters":             func(c *Config) { c.MaxWaiters = 0 },
		"invalid default lease":  func(c *Config) { c.QueueDefaults.DefaultLease = time.Millisecond },
	} {
		t.Run(name, func(t *testing.T) {
			cfg := DefaultConfig()
			if name != "no store" {
				cfg.Store = faults.Wrap(nil)
			}
			change(&cfg)
			_, err := New(cfg)
			require.Error(t, err)
		})
	}
}

func TestHealth_FullDiskKeepsServerReady(t *testing.T) {
	h := serve(t)
	enqueue := func() error {
		_, err := queueboxv1.NewProducerServiceClient(h.conn).Enqueue(h.ctx(), &queueboxv1.EnqueueRequest{Queue: "q"})
		return err
	}
	readyz := func() string {
		code, body := h.get("/readyz")
		require.Equal(t, 200, code)
		return body
	}
	require.Eventually(t, func() bool { code, _ := h.get("/readyz"); return code == 200 }, time.Minute, 10*time.Millisecond)
	for _, outcome := range []error{storage.ErrUnavailable, storage.ErrOutcomeUnknown} {
		require.NoError(t, enqueue())
		require.Equal(t, "ok\n", readyz())
		h.faults.Inject(faults.Enqueue, faults.Fault{Err: &storage.CauseError{Cause: "the disk is full", Err: errors.Join(outcome, storage.ErrDiskFull)}})
		require.ErrorContains(t, enqueue(), "the disk is full")
		claimed, err := h.Claim(h.ctx(), &queueboxv1.ClaimRequest{Queue: "q", WaitMs: 20_000})
		require.NoError(t, err)
		require.Len(t, claimed.GetMessages(), 1)
		require.Contains(t, readyz(), "the disk is full")
		require.Contains(t, h.log.String(), "the disk is full")
		h.faults.Clear()
	}
}
