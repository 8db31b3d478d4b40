// Package grpcapi serves a replica over gRPC. Its handlers only convert between protobuf and Go
// types; validation and queue logic belong in the packages that they call.
package grpcapi

import (
	"context"
	"fmt"
	"net"
	"slices"
	"sync/atomic"
	"time"

	grpcprom "github.com/grpc-ecosystem/go-grpc-middleware/providers/prometheus"
	"google.golang.org/grpc"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/reflection"
	"google.golang.org/protobuf/reflect/protoreflect"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/internal/observe"
	"github.com/queuebox/queuebox/server/authn"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/connlimit"
	"github.com/queuebox/queuebox/server/internal/replica"
	"github.com/queuebox/queuebox/server/options"
)

const (
	maxHeaderBytes = 16 << 10
	// handshakeTimeout limits the TLS and HTTP/2 handshakes of a new connection.
	handshakeTimeout = 10 * time.Second
	// maxStreams limits concurrent RPCs on one connection, including waiting claims.
	maxStreams = 4096
	// Static flow-control windows, enough for 6 MB/s per stream at 10 ms latency. Dynamic windows
	// would buffer up to 16 MiB per stream and add a PING to every call of a sequential client.
	streamWindow, connWindow = connlimit.StreamWindow, 4 << 20
	// streamWorkers is the number of reusable handler goroutines, each with about 16 KiB of stack.
	// Without reuse, every call grows a new goroutine stack. With 256 clients, that took an eighth
	// of the server's CPU time.
	streamWorkers = 512
	// recvHeadroom is added to MaxPayloadBytes to get gRPC's receive limit. A moderately oversized
	// payload then reaches the broker, whose error states the payload limit.
	recvHeadroom = 16 << 20
)

// MaxRequestBytes returns the size of the largest request that the server reads.
func MaxRequestBytes(maxPayloadBytes int64) int64 { return maxPayloadBytes + recvHeadroom }

// Config configures a Server.
type Config struct {
	options.Options
	// MaxConnectionAge is the approximate lifetime of a connection. Zero means no limit.
	MaxConnectionAge time.Duration
	// Authenticator supplies TLS and verifies credentials. It must not be nil.
	Authenticator *authn.Authenticator
	// Limiter limits the connections and their buffers.
	Limiter *connlimit.Limiter
	// ReplayRejected serves ReplayRejectedEvents, which the relay implements.
	ReplayRejected replayFunc
	// ServerOptions are applied after the built-in options.
	ServerOptions []grpc.ServerOption
}

// Server is a gRPC server with the QueueBox, health and reflection services.
type Server struct {
	*grpc.Server
	// Gateway lets the HTTP server call this Server's RPC handlers.
	Gateway *Gateway
	health  *healthService
	conns   *connections

	// The following fields are shared with the server that NewInProcess returns.
	replica        *replica.Replica
	replayRejected replayFunc
	common         []grpc.ServerOption
}

// New returns a Server whose health status is NOT_SERVING.
func New(r *replica.Replica, cfg Config) (*Server, error) {
	calls := grpcprom.NewServerMetrics(grpcprom.WithServerHandlingTimeHistogram(grpcprom.WithHistogramBuckets(observe.LatencyBuckets())))
	if err := cfg.Registry.Register(calls); err != nil {
		return nil, fmt.Errorf("register metrics: %w", err)
	}

	now := time.Now //nolint:forbidigo // measures intervals only; never compared with a stored time
	mapper := &errorMapper{log: cfg.Logger, newID: randomID}
	params := keepalive.ServerParameters{Time: 30 * time.Second, Timeout: 10 * time.Second}
	if age := cfg.MaxConnectionAge; age > 0 {
		// Workers must reopen their streams after the GOAWAY, so that they use a new connection.
		// gRPC sends GOAWAY at a random time between 72% and 88% of cfg.MaxConnectionAge, and the
		// broker asks workers to reopen their streams at 90%. The grace period lets waiting claim
		// requests finish (T5).
		params.MaxConnectionAge = age * 8 / 10
		params.MaxConnectionAgeGrace = age*2/10 + cfg.MaxWait + 5*time.Second
	}

	codec := newRequestCodec(r.Metrics.Recovered)
	chain := interceptors(callLog{cfg.Logger, now}, calls, mapper, r.Metrics.Recovered)
	common := []grpc.ServerOption{
		grpc.ForceServerCodecV2(codec),
		grpc.UnknownServiceHandler(unknownMethod),
		grpc.MaxRecvMsgSize(int(MaxRequestBytes(cfg.MaxPayloadBytes))),
		grpc.ConnectionTimeout(handshakeTimeout),
		grpc.ChainStreamInterceptor(countResponses),
		grpc.MaxHeaderListSize(maxHeaderBytes),
		grpc.MaxConcurrentStreams(maxStreams),
		grpc.StaticStreamWindowSize(streamWindow),
		grpc.StaticConnWindowSize(connWindow),
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: 5 * time.Second, PermitWithoutStream: true}),
	}
	for _, i := range chain {
		common = append(common, grpc.ChainUnaryInterceptor(i.unary), grpc.ChainStreamInterceptor(i.stream))
	}

	guard := authenticator{Authenticator: cfg.Authenticator, access: r.Access, metrics: r.Metrics}
	common = append(common, guard.interceptors()...)
	network := append(cfg.Limiter.ServerOptions(guard.credentials()), grpc.NumStreamWorkers(streamWorkers), grpc.KeepaliveParams(params))

	shared := newShares(r.Access, cfg.Limiter, cfg.MaxPayloadBytes)
	s := &Server{
		Server:         grpc.NewServer(slices.Concat(common, network, cfg.ServerOptions)...),
		Gateway:        &Gateway{shares: shared, guard: guard, mapper: mapper, codec: codec, chain: chain},
		health:         &healthService{Server: health.NewServer()},
		conns:          &connections{now: now, reconnectAfter: cfg.MaxConnectionAge * 9 / 10},
		replica:        r,
		replayRejected: cfg.ReplayRejected,
		common:         common,
	}

	for _, service := range s.newServices(s.conns) {
		s.RegisterService(wrapHandlers(service.desc, guard.admit, shared), service.impl)
		if err := s.Gateway.register(service.desc, service.impl); err != nil {
			return nil, fmt.Errorf("register %s: %w", service.desc.ServiceName, err)
		}
	}

	healthpb.RegisterHealthServer(limitedRegistrar{s.Server, shared}, s.health)
	calls.InitializeMetrics(withoutAdmin{s.Server})
	reflection.Register(reauthenticatingRegistrar{limitedRegistrar{s.Server, shared}, guard})

	s.SetHealth("starting")
	return s, nil
}

// implementation is a QueueBox service with its handlers.
type implementation struct {
	desc *grpc.ServiceDesc
	impl any
}

// newServices returns the QueueBox services for the callers of conns.
func (s *Server) newServices(conns *connections) []implementation {
	r := s.replica
	return []implementation{
		{&queueboxv1.ProducerService_ServiceDesc, &producerService{connections: conns, broker: r.Broker, admin: r.Admin}},
		{&queueboxv1.WorkerService_ServiceDesc, &workerService{connections: conns, broker: r.Broker, errors: s.Gateway.mapper}},
		{&queueboxv1.AdminService_ServiceDesc, &adminService{
			connections:    conns,
			shares:         s.Gateway.shares,
			access:         r.Access,
			broker:         r.Broker,
			admin:          r.Admin,
			scheduler:      r.Scheduler,
			diagnoser:      r.Diagnoser,
			replayRejected: s.replayRejected,
		}},
	}
}

// Serve accepts connections until the server is stopped or the listener fails.
func (s *Server) Serve(lis net.Listener) error { return s.Server.Serve(trackingListener{lis, s.conns}) }

// HealthCauseTrailer is the trailer in which a health check reports why the server is not serving.
const HealthCauseTrailer = "queuebox-cause-bin"

// healthService adds HealthCauseTrailer to the standard health service.
type healthService struct {
	*health.Server
	cause atomic.Pointer[string]
}

// Check implements healthpb.HealthServer.
func (h *healthService) Check(ctx context.Context, in *healthpb.HealthCheckRequest) (*healthpb.HealthCheckResponse, error) {
	out, err := h.Server.Check(ctx, in)
	if out.GetStatus() == healthpb.HealthCheckResponse_NOT_SERVING {
		_ = grpc.SetTrailer(ctx, metadata.Pairs(HealthCauseTrailer, *h.cause.Load()))
	}
	return out, err
}

// SetHealth sets the health status of the server and of each QueueBox service. The status is
// SERVING if cause is empty.
func (s *Server) SetHealth(cause string) {
	s.health.cause.Store(&cause)
	state := healthpb.HealthCheckResponse_NOT_SERVING
	if cause == "" {
		state = healthpb.HealthCheckResponse_SERVING
	}

	s.health.SetServingStatus("", state)
	for _, service := range services() {
		s.health.SetServingStatus(string(service.FullName()), state)
	}
}

func services() []protoreflect.ServiceDescriptor {
	return []protoreflect.ServiceDescriptor{
		queueboxv1.File_queuebox_v1_producer_service_proto.Services().Get(0),
		queueboxv1.File_queuebox_v1_worker_service_proto.Services().Get(0),
		queueboxv1.File_queuebox_v1_admin_service_proto.Services().Get(0),
	}
}

// unknownMethod replaces gRPC's default error with one that carries an ErrorInfo.
func unknownMethod(_ any, stream grpc.ServerStream) error {
	method, _ := grpc.MethodFromServerStream(stream)
	return &api.Error{Reason: api.ReasonUnimplemented, Message: "unknown method " + method + "; check the name or upgrade the server"}
}

// withoutAdmin hides AdminService from the initialization of the metrics. Its many rare methods, like
// those of reflection, get their series on first use.
type withoutAdmin struct{ server *grpc.Server }

func (w withoutAdmin) GetServiceInfo() map[string]grpc.ServiceInfo {
	services := w.server.GetServiceInfo()
	delete(services, queueboxv1.AdminService_ServiceDesc.ServiceName)
	return services
}
