package server

import (
	"context"
	"fmt"
	"net"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	queuebox "github.com/queuebox/queuebox/client/go"
	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

func TestEmbed_NewAppliesOptionsAndRegisterer(t *testing.T) {
	h := serve(t)
	reg, cfg := prometheus.NewRegistry(), DefaultConfig()
	cfg.Store, cfg.Registry = h.faults, prometheus.WrapRegistererWithPrefix("app_", reg)
	s, err := New(cfg, grpc.ChainUnaryInterceptor(func(context.Context, any, *grpc.UnaryServerInfo, grpc.UnaryHandler) (any, error) {
		return nil, status.Error(codes.InvalidArgument, "no tenant")
	}))
	require.NoError(t, err)
	lis, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	stopped := make(chan error)
	go func() { stopped <- s.Serve(t.Context(), lis) }()
	t.Cleanup(func() { require.NoError(t, <-stopped) })

	h.addr = lis.Addr().String()
	_, err = queueboxv1.NewProducerServiceClient(h.dial()).Enqueue(h.ctx(), &queueboxv1.EnqueueRequest{Queue: "q"})
	requireReason(t, err, codes.InvalidArgument, "INVALID_ARGUMENT") // the error mapping adds the reason
	client, err := s.Client()
	require.NoError(t, err)
	_, err = client.Enqueue(h.ctx(), "q", queuebox.NewMessage{})
	require.NoError(t, err, "the options apply only to the listener")
	families, err := reg.Gather()
	require.NoError(t, err)
	require.Contains(t, fmt.Sprint(families), "app_queuebox_ready")
}
