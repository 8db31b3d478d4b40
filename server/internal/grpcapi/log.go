package grpcapi

import (
	"context"
	"log/slog"
	"slices"
	"strings"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/server/internal/api"
)

// callLog logs one line per finished RPC. It builds the attributes only if the level is enabled. It
// replaces the logging interceptor of go-grpc-middleware, which always builds them and thereby used
// a quarter of each call's CPU time.
type callLog struct {
	log *slog.Logger
	now func() time.Time
}

func (l callLog) unary(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	began := l.now()
	resp, err := handler(ctx, req)
	l.finished(ctx, info.FullMethod, "unary", req, began, err)
	return resp, err
}

func (l callLog) stream(srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
	began := l.now()
	err := handler(srv, ss)
	l.finished(ss.Context(), info.FullMethod, "bidi_stream", nil, began, err)
	return err
}

func (l callLog) finished(ctx context.Context, fullMethod, kind string, req any, began time.Time, err error) {
	code := status.Code(err)
	service, method := methodOf(fullMethod)
	level := callLevel(code)
	if service == healthpb.Health_ServiceDesc.ServiceName {
		level = slog.LevelDebug // health checks are too frequent for a higher level
	}
	if audited(code, err) {
		level = slog.LevelDebug // the rate-limited audit log already records this rejection
	}
	if !l.log.Enabled(ctx, level) {
		return
	}

	attrs := make([]slog.Attr, 0, 16)
	add := func(key, value string) { attrs = append(attrs, slog.String(key, value)) }
	add("request_id", requestID(ctx))
	if ctx.Value(gatewayKey{}) != nil {
		add("protocol", "http")
	} else {
		add("protocol", "grpc")
	}
	add("grpc.component", "server")
	add("grpc.service", service)
	add("grpc.method", method)
	add("grpc.method_type", kind)

	if p, ok := peer.FromContext(ctx); ok {
		add("peer.address", p.Addr.String())
	}
	add("grpc.start_time", began.Format(time.RFC3339))
	if d, ok := ctx.Deadline(); ok {
		add("grpc.request.deadline", d.Format(time.RFC3339))
	}

	if err != nil {
		attrs = append(attrs, requestAttrs(req)...)
	}
	add("grpc.code", code.String())
	if err != nil {
		add("grpc.error", err.Error())
		attrs = append(attrs, errorFields(err)...)
	}

	attrs = append(attrs, slog.Float64("grpc.time_ms", float64(l.now().Sub(began).Microseconds())/1000))
	l.log.LogAttrs(ctx, level, "finished call", attrs...)
}

// audited reports whether err is a rejection that the broker has recorded in the audit log.
func audited(code codes.Code, err error) bool {
	switch code {
	case codes.Unauthenticated, codes.PermissionDenied:
		// The broker's rejections have an ErrorInfo detail. A rejection without one comes from an
		// interceptor of a program that embeds the server, and is not audited.
		return errorFields(err) != nil
	case codes.ResourceExhausted:
		return slices.ContainsFunc(errorFields(err), slog.String("reason", string(api.ReasonPrincipalLimit)).Equal)
	default:
		return false
	}
}

// Origin returns the client address and request id of an RPC, for replica.Transport.Origin.
func Origin(ctx context.Context) (address, id string) {
	if p, ok := peer.FromContext(ctx); ok {
		address = p.Addr.String()
	}
	return address, requestID(ctx)
}

// callLevel returns the log level for an RPC's status code: debug for success, cancellation or
// timeout, info for client errors, warning for overload and outages, and error for server bugs.
func callLevel(code codes.Code) slog.Level {
	switch code {
	case codes.OK, codes.Canceled, codes.DeadlineExceeded:
		return slog.LevelDebug
	case codes.Internal, codes.Unknown, codes.DataLoss:
		return slog.LevelError
	case codes.Unavailable, codes.ResourceExhausted:
		return slog.LevelWarn
	case codes.InvalidArgument, codes.NotFound, codes.AlreadyExists, codes.PermissionDenied, codes.FailedPrecondition,
		codes.Aborted, codes.OutOfRange, codes.Unimplemented, codes.Unauthenticated:
		return slog.LevelInfo
	}
	return slog.LevelInfo
}

// requestAttrs returns a request's queue, message id and worker id as log attributes. It omits
// oversized values.
func requestAttrs(req any) []slog.Attr {
	var f []slog.Attr
	add := func(key, value string) {
		if value != "" && len(value) <= api.MaxNameBytes {
			f = append(f, slog.String(key, value))
		}
	}

	if r, ok := req.(interface{ GetQueue() string }); ok {
		add("queue", r.GetQueue())
	}
	if r, ok := req.(interface{ GetMessageId() string }); ok {
		// Log the id only if it is well formed. A malformed id may be a secret claim token that the
		// client put in the wrong field.
		if _, err := wireid.ParseMessage(r.GetMessageId()); err == nil {
			add("message_id", r.GetMessageId())
		}
	}
	if r, ok := req.(interface{ GetWorkerId() string }); ok {
		add("worker_id", r.GetWorkerId())
	}
	return f
}

// errorFields returns log attributes for the reason and selected metadata in err's ErrorInfo
// detail. It returns nil if err has no such detail.
func errorFields(err error) []slog.Attr {
	for _, d := range status.Convert(err).Details() {
		if info, ok := d.(*errdetails.ErrorInfo); ok {
			f := []slog.Attr{slog.String("reason", info.GetReason())}
			for _, key := range []string{"cause", "outcome", "field"} {
				if v := info.GetMetadata()[key]; v != "" {
					f = append(f, slog.String(key, v))
				}
			}
			return f
		}
	}
	return nil
}

func methodOf(fullMethod string) (service, method string) {
	service, method, ok := strings.Cut(strings.TrimPrefix(fullMethod, "/"), "/")
	if !ok {
		return "unknown", service
	}
	return service, method
}
