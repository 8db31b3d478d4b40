package grpcapi

import (
	"context"
	"strings"

	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/trace"
	"google.golang.org/grpc/metadata"
)

// withTrace adds the W3C trace context from the request headers to ctx (E14). It ignores malformed
// headers. It leaves ctx unchanged if ctx already has a span, such as one started by an interceptor
// of a program that embeds the server.
func withTrace(ctx context.Context) context.Context {
	parent := metadata.ValueFromIncomingContext(ctx, "traceparent")
	if len(parent) != 1 || trace.SpanContextFromContext(ctx).IsValid() {
		return ctx
	}

	headers := propagation.MapCarrier{"traceparent": parent[0]}
	// The tracestate header is copied to every message of a batch, so drop it if it is longer than
	// 512 bytes. That is the size that the W3C specification asks systems to propagate.
	if state := strings.Join(metadata.ValueFromIncomingContext(ctx, "tracestate"), ","); len(state) <= 512 {
		headers["tracestate"] = state
	}
	return propagation.TraceContext{}.Extract(ctx, headers)
}
