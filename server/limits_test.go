package server

import (
	"context"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/encoding/gzip"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/testutil/need"
)

func (h *harness) awaitBuffered(ok func(bytes int64) bool) {
	h.t.Helper()
	require.Eventually(h.t, func() bool { _, n := h.server.limiter.Usage(); return ok(n) }, time.Minute, time.Millisecond)
}

// leaveUnread requests n responses of 1 MiB on a new connection and does not read them.
func (h *harness) leaveUnread(ctx context.Context, n int64) {
	h.t.Helper()
	req := &queueboxv1.GetMessageRequest{Queue: "large", MessageId: h.enqueue("large", string(make([]byte, 1<<20))), IncludePayload: true}
	conn, err := grpc.NewClient(h.addr, grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithStaticStreamWindowSize(64<<10))
	require.NoError(h.t, err)
	h.t.Cleanup(func() { _ = conn.Close() })
	for i := range n {
		stream, err := conn.NewStream(ctx, &grpc.StreamDesc{}, queueboxv1.AdminService_GetMessage_FullMethodName)
		require.NoError(h.t, err)
		require.NoError(h.t, stream.SendMsg(req))
		h.awaitBuffered(func(bytes int64) bool { return bytes >= (i+1)<<20 })
	}
}

func TestLimits_BuffersAreReleased(t *testing.T) {
	h := serve(t)
	open := h.openHeartbeat()
	open.beat()
	open.beat()
	require.Error(t, h.conn.Invoke(h.ctx(), "/unknown/Method", &queueboxv1.EnqueueRequest{Queue: "q"}, nil))
	ctx, cancel := context.WithCancel(t.Context())
	h.leaveUnread(ctx, 2)
	cancel()
	h.awaitBuffered(func(bytes int64) bool { return bytes == 0 })
}

func TestLimits_ConcurrentLargeRequestsAreAccepted(t *testing.T) {
	need.Slow(t, "sends 128 MiB")
	h := serve(t)
	req := &queueboxv1.EnqueueRequest{Queue: "q", Payload: make([]byte, 4<<20)}
	var wg sync.WaitGroup
	for range 32 {
		wg.Go(func() {
			_, err := h.Enqueue(t.Context(), req)
			assert.Equal(t, codes.InvalidArgument, status.Code(err), "the request must reach validation: %v", err)
		})
	}
	wg.Wait()
}

func TestLimits_ClaimClosesStalledReader(t *testing.T) {
	need.Slow(t, "waits for a stalled client")
	h := serve(t)
	h.leaveUnread(t.Context(), 32) // just over half of MaxBufferBytes
	h.enqueue("q", "x")
	h.claim()
	require.Contains(t, h.scrape(), `queuebox_connections_closed_total{cause="max_buffer_bytes"} 1`)
}

func TestLimits_StalledClientsDoNotDelayShutdown(t *testing.T) {
	need.Slow(t, "waits for a stalled client")
	h := serve(t, func(c *Config) { c.DrainTimeout = time.Minute })
	silent, err := new(net.Dialer).DialContext(t.Context(), "tcp", h.addr)
	require.NoError(t, err)
	defer func() { _ = silent.Close() }()
	h.leaveUnread(t.Context(), 1)
	h.stop()
	require.NotContains(t, h.log.String(), "drain timeout reached")
}

func TestLimits_CompressionIsRefused(t *testing.T) {
	h := serve(t)
	_, err := h.Enqueue(h.ctx(), &queueboxv1.EnqueueRequest{Queue: "q"}, grpc.UseCompressor(gzip.Name))
	requireReason(t, err, codes.Unimplemented, "UNIMPLEMENTED")
	watch, err := healthpb.NewHealthClient(h.conn).Watch(h.ctx(), &healthpb.HealthCheckRequest{}, grpc.UseCompressor(gzip.Name))
	require.NoError(t, err)
	_, err = watch.Recv()
	requireReason(t, err, codes.Unimplemented, "UNIMPLEMENTED")
}

func TestLimits_ConnectionLimit(t *testing.T) {
	h := serve(t, func(c *Config) { c.MaxClientConnections = 1 })
	call := func() error {
		_, err := queueboxv1.NewAdminServiceClient(h.dial()).GetServerInfo(h.ctx(), &queueboxv1.GetServerInfoRequest{})
		return err
	}
	require.NoError(t, call())
	busy := h.openHeartbeat()
	busy.beat() // replaces the idle connection
	require.Equal(t, codes.Unavailable, status.Code(call()))
	busy.beat()
}

func TestLimits_PayloadPagesAreFull(t *testing.T) {
	h := serve(t)
	h.enqueueMany(15)
	req := &queueboxv1.ListMessagesRequest{Queue: "q", PageSize: 10, IncludePayload: true}
	for _, want := range []int{10, 5} {
		page, err := h.ListMessages(h.ctx(), req)
		require.NoError(t, err)
		require.Len(t, page.GetMessages(), want)
		req.PageToken = page.GetNextPageToken()
	}
	require.Empty(t, req.GetPageToken())
}
