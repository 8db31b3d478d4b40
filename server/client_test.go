package server

import (
	"context"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"

	queuebox "github.com/queuebox/queuebox/client/go"
	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/server/internal/grpcapi"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/sqlite"
	"github.com/queuebox/queuebox/test/testutil/testcert"
)

func (h *harness) inProcess(opts ...queuebox.Option) *queuebox.Client {
	h.t.Helper()
	client, err := h.server.Client(append(opts, queuebox.WithRequestTimeout(time.Minute))...)
	require.NoError(h.t, err)
	return client
}

// runWorker handles the queue "q" until ctx ends. The channel receives the result of Worker.Run.
func runWorker(ctx context.Context, client *queuebox.Client, handle func()) <-chan error {
	worker := queuebox.NewWorker(client, queuebox.WorkerConfig{})
	queuebox.NewResultQueue[string, string](client, "q").Handle(worker, func(_ context.Context, job *queuebox.Job[string]) (string, error) {
		handle()
		return job.Data, nil
	})
	done := make(chan error, 1)
	go func() { done <- worker.Run(ctx) }()
	return done
}

func TestClient_WaitsForRunAndEndsWithIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store, err := sqlite.Open(t.Context(), sqlite.Config{Path: filepath.Join(t.TempDir(), "queuebox.db")})
		require.NoError(t, err)
		defer func() { require.NoError(t, store.Close()) }()
		cfg := DefaultConfig()
		cfg.Store = store
		s, err := New(cfg)
		require.NoError(t, err)
		client, err := s.Client()
		require.NoError(t, err)
		enqueued := make(chan error, 1)
		go func() {
			_, err := client.Enqueue(t.Context(), "q", queuebox.NewMessage{})
			enqueued <- err
		}()
		time.Sleep(6 * time.Second) // longer than one connection attempt
		require.Empty(t, enqueued)

		ctx, stop := context.WithCancel(t.Context())
		ran := make(chan error, 1)
		go func() { ran <- s.Run(ctx) }()
		require.NoError(t, <-enqueued)
		stop()
		require.NoError(t, <-ran)

		stopped := time.Now()
		_, err = client.Enqueue(t.Context(), "q", queuebox.NewMessage{})
		require.ErrorIs(t, err, queuebox.ErrClosed)
		_, err = client.Claim(t.Context(), queuebox.ClaimOptions{Queue: "q", Wait: queuebox.WaitForever})
		require.ErrorIs(t, err, queuebox.ErrClosed)
		require.Zero(t, time.Since(stopped), "the calls must not wait for a connection")
		_, err = s.Client()
		require.ErrorIs(t, err, queuebox.ErrClosed)
	})
}

func TestClient_HasFullAccessUnlessItHasAToken(t *testing.T) {
	t.Setenv("QUEUEBOX_TOKEN", "meant-for-another-server")
	t.Setenv("QUEUEBOX_SERVER_TLS", "true")
	ca := testcert.NewCA(t)
	cert := ca.Issue(t, "localhost")
	h := serveRoles(t, func(c *Config) {
		c.Security.CertFile = cert.CertFile
		c.Security.KeyFile = cert.KeyFile
		c.Security.ClientCAFile = ca.CertFile
	})

	admin := queueboxv1.NewAdminServiceClient(h.inProcess(queuebox.WithCAFile(ca.CertFile)).Conn())
	created, err := admin.CreateQueue(h.ctx(), &queueboxv1.CreateQueueRequest{Queue: &queueboxv1.Queue{Queue: "q", MaxAttempts: new(int32(3))}})
	require.NoError(t, err)
	require.EqualValues(t, 3, created.GetQueue().GetMaxAttempts())
	require.Contains(t, h.log.String(), "principal=(embedded)")

	client := h.inProcess()
	ctx, stop := context.WithCancel(h.ctx())
	worked := runWorker(ctx, client, func() {})
	_, err = queuebox.NewResultQueue[string, string](client, "q").Call(h.ctx(), "streams have access too")
	require.NoError(t, err)
	stop()
	require.NoError(t, <-worked)

	producer := h.inProcess(queuebox.WithToken(queuebox.StaticToken(h.tokens["producer"])))
	_, err = producer.Enqueue(h.ctx(), "mine.q", queuebox.NewMessage{})
	require.NoError(t, err)
	_, err = producer.Enqueue(h.ctx(), "q", queuebox.NewMessage{})
	require.ErrorIs(t, err, queuebox.ErrPermissionDenied)
	_, err = h.inProcess(queuebox.WithToken(queuebox.StaticToken("wrong"))).Enqueue(h.ctx(), "q", queuebox.NewMessage{})
	require.ErrorIs(t, err, queuebox.ErrUnauthenticated)
}

func TestClient_ListenersRejectTheInProcessToken(t *testing.T) {
	h := serveRoles(t)
	_, err := h.inProcess().Enqueue(h.ctx(), "q", queuebox.NewMessage{})
	require.NoError(t, err)

	ctx := metadata.AppendToOutgoingContext(h.ctx(), "authorization", "Bearer "+grpcapi.InProcessToken)
	_, err = h.Enqueue(ctx, &queueboxv1.EnqueueRequest{Queue: "q"})
	requireReason(t, err, codes.Unauthenticated, "UNAUTHENTICATED")
}

func TestClient_IsExemptFromConnectionLimitsAndAge(t *testing.T) {
	withFakeClock(t, func(t *testing.T, h *harness) {
		t.Helper()
		h.enqueue("q", `"takes the only connection"`)
		clients := []*queuebox.Client{h.inProcess(), h.inProcess()}
		ctx, stop := context.WithCancel(t.Context())
		worked := runWorker(ctx, clients[0], func() {})
		_, err := queueboxv1.NewWorkerServiceClient(clients[0].Conn()).Heartbeat(ctx)
		require.NoError(t, err)
		for _, client := range clients {
			_, err := queuebox.NewResultQueue[string, string](client, "q").Call(h.ctx(), "hello")
			require.NoError(t, err)
			require.Zero(t, h.value(`queuebox_connections_closed_total{cause="max_client_connections"}`))
			time.Sleep(2 * time.Minute)
		}
		require.Equal(t, 1, h.value("queuebox_heartbeat_streams"), "the stream must still be open")
		stop()
		require.NoError(t, <-worked)
	}, func(c *Config) {
		c.MaxClientConnections = 1
		c.MaxConnectionAge = 10 * time.Second
	})
}

func TestClient_WorkerFinishesItsMessageDuringShutdown(t *testing.T) {
	withFakeClock(t, func(t *testing.T, h *harness) {
		t.Helper()
		h.enqueue("q", `"hello"`)
		handling := make(chan struct{})
		worked := runWorker(t.Context(), h.inProcess(), func() {
			close(handling)
			time.Sleep(2 * time.Second)
		})
		<-handling
		h.stop()
		require.ErrorIs(t, <-worked, queuebox.ErrClosed)

		q, err := h.faults.GetQueue(t.Context(), "q")
		require.NoError(t, err)
		stats, err := h.faults.QueueStats(t.Context(), q.ID, storage.CountOptions{})
		require.NoError(t, err)
		require.Zero(t, stats.Live()+stats.Dead, "the message must be completed")
	}, func(c *Config) { c.DrainTimeout = 20 * time.Second })
}

func TestClient_DrainTimeoutAbortsInProcessCalls(t *testing.T) {
	withFakeClock(t, func(t *testing.T, h *harness) {
		t.Helper()
		watch, err := healthpb.NewHealthClient(h.inProcess().Conn()).Watch(t.Context(), &healthpb.HealthCheckRequest{})
		require.NoError(t, err)
		_, err = watch.Recv()
		require.NoError(t, err)
		h.stop()
		require.Contains(t, h.log.String(), "drain timeout reached")
	})
}

func TestClient_ServerKeepsNothingForAbsentOrClosedClients(t *testing.T) {
	h := serve(t)
	h.enqueue("q", "")
	require.Nil(t, h.server.local.server)

	require.NoError(t, h.inProcess().Close())
	open := h.inProcess()
	require.Len(t, h.server.local.clients, 1)
	require.Same(t, open, h.server.local.clients[0])
}
