package grpcapi

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"slices"

	grpcprom "github.com/grpc-ecosystem/go-grpc-middleware/providers/prometheus"
	middleware "github.com/grpc-ecosystem/go-grpc-middleware/v2"
	grpcmeta "github.com/grpc-ecosystem/go-grpc-middleware/v2/interceptors"
	"github.com/grpc-ecosystem/go-grpc-middleware/v2/interceptors/recovery"
	"github.com/grpc-ecosystem/go-grpc-middleware/v2/interceptors/selector"
	"google.golang.org/grpc"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
	reflectionpb "google.golang.org/grpc/reflection/grpc_reflection_v1"
	reflectionalphapb "google.golang.org/grpc/reflection/grpc_reflection_v1alpha"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// requestIDHeader is the request and response header that carries the request id.
const requestIDHeader = "x-request-id"

// interceptor pairs the unary and stream versions of one gRPC interceptor.
type interceptor struct {
	name   string
	unary  grpc.UnaryServerInterceptor
	stream grpc.StreamServerInterceptor
}

// interceptors returns the interceptor chain from outermost to innermost. Metrics and logging run
// outside panic recovery and error mapping, so they see the status that the client receives.
func interceptors(log callLog, metrics *grpcprom.ServerMetrics, m *errorMapper, recovered func(any) error) []interceptor {
	recoverWith := recovery.WithRecoveryHandlerContext(func(ctx context.Context, p any) error {
		return m.status(ctx, recovered(p))
	})

	// Exclude unknown methods, which gRPC handles as streams, from the metrics. Clients could
	// otherwise create unlimited metric series.
	counted := selector.MatchFunc(func(_ context.Context, c grpcmeta.CallMeta) bool { return served(c.Service, c.Method) })

	return []interceptor{
		{"request id", requestIDUnary, requestIDStream},
		{"metrics", metrics.UnaryServerInterceptor(), selector.StreamServerInterceptor(metrics.StreamServerInterceptor(), counted)},
		{"logging", log.unary, log.stream},
		{"recovery", recovery.UnaryServerInterceptor(recoverWith), recovery.StreamServerInterceptor(recoverWith)},
		{"error mapping", m.unary, m.stream},
	}
}

// served reports whether the server implements the given streaming method.
func served(service, method string) bool {
	for _, d := range []*grpc.ServiceDesc{
		&queueboxv1.WorkerService_ServiceDesc, &healthpb.Health_ServiceDesc,
		&reflectionpb.ServerReflection_ServiceDesc, &reflectionalphapb.ServerReflection_ServiceDesc,
	} {
		if d.ServiceName == service {
			return slices.ContainsFunc(d.Streams, func(s grpc.StreamDesc) bool { return s.StreamName == method })
		}
	}
	return false
}

func (m *errorMapper) unary(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	resp, err := handler(ctx, req)
	if err != nil {
		return nil, m.status(ctx, err)
	}
	return resp, nil
}

func (m *errorMapper) stream(srv any, ss grpc.ServerStream, _ *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
	return m.status(ss.Context(), handler(srv, ss))
}

type requestIDKey struct{}

// requestID returns the id of the current RPC, or "" if there is none.
func requestID(ctx context.Context) string {
	id, _ := ctx.Value(requestIDKey{}).(string)
	return id
}

// withRequestID adopts the client's request id if it is safe to log, and otherwise generates one.
func withRequestID(ctx context.Context) (context.Context, string) {
	id := requestID(ctx)
	if id != "" { // set by Gateway.Begin
		return ctx, id
	}

	if sent := metadata.ValueFromIncomingContext(ctx, requestIDHeader); len(sent) == 1 && safeToLog(sent[0]) {
		id = sent[0]
	}
	if id == "" {
		id = randomID()
	}
	return context.WithValue(ctx, requestIDKey{}, id), id
}

func safeToLog(s string) bool {
	if s == "" || len(s) > 128 {
		return false
	}
	for i := range len(s) {
		if s[i] <= ' ' || s[i] > '~' {
			return false
		}
	}
	return true
}

func randomID() string {
	var b [16]byte
	_, _ = rand.Read(b[:]) // never fails
	var text [2 * len(b)]byte
	hex.Encode(text[:], b[:])
	return string(text[:])
}

func requestIDUnary(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	ctx, id := withRequestID(ctx)
	resp, err := handler(ctx, req)
	// To save memory while a Claim call waits, set the header only after the handler returns.
	_ = grpc.SetHeader(ctx, metadata.MD{requestIDHeader: {id}})
	return resp, err
}

func requestIDStream(srv any, ss grpc.ServerStream, _ *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
	ctx, id := withRequestID(ss.Context())
	_ = ss.SetHeader(metadata.MD{requestIDHeader: {id}})
	return handler(srv, &middleware.WrappedServerStream{ServerStream: ss, WrappedContext: ctx})
}
