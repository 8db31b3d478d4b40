// Package otelqueuebox traces a QueueBox client with OpenTelemetry:
//
//	tracer := otelqueuebox.NewTracer(otel.GetTracerProvider())
//	client, err := queuebox.Dial("127.0.0.1:7420", queuebox.WithTracer(tracer))
//
// Messages carry a W3C trace context in their metadata, so a handler continues its producer's
// trace. Span names and attributes follow https://opentelemetry.io/docs/specs/semconv/messaging/.
// Spans never contain payloads, tokens or error texts.
//
// The package depends on the OpenTelemetry API only. The application provides the SDK.
package otelqueuebox

import (
	"context"
	"errors"
	"fmt"
	"maps"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/propagation"
	semconv "go.opentelemetry.io/otel/semconv/v1.32.0"
	"go.opentelemetry.io/otel/trace"

	queuebox "github.com/queuebox/queuebox/client/go"
)

// maxTraceState is the number of tracestate bytes that https://www.w3.org/TR/trace-context/ asks
// systems to propagate. Inject drops a longer value, which could exceed the server's size limit for
// message metadata.
const maxTraceState = 512

type tracer struct{ otel trace.Tracer }

// NewTracer returns a Tracer that creates its spans with provider, which must not be nil.
func NewTracer(provider trace.TracerProvider) queuebox.Tracer {
	return tracer{provider.Tracer("github.com/queuebox/queuebox/client/go/otelqueuebox", trace.WithSchemaURL(semconv.SchemaURL))}
}

func (t tracer) StartEnqueue(ctx context.Context, queue string, count int) (context.Context, func(error)) {
	attributes := []attribute.KeyValue{semconv.MessagingOperationTypeSend}
	if count > 1 {
		attributes = append(attributes, semconv.MessagingBatchMessageCount(count))
	}
	return t.start(ctx, "send", queue, trace.WithSpanKind(trace.SpanKindProducer), trace.WithAttributes(attributes...))
}

func (t tracer) StartProcess(ctx context.Context, m *queuebox.Message) (context.Context, func(error)) {
	ctx = extract(ctx, m)
	return t.start(ctx, "process", m.Queue, trace.WithSpanKind(trace.SpanKindConsumer), trace.WithLinks(trace.LinkFromContext(ctx)),
		messageAttributes(m, semconv.MessagingOperationTypeProcess))
}

func (t tracer) StartSettle(ctx context.Context, operation string, m *queuebox.Message) (context.Context, func(error)) {
	if !trace.SpanContextFromContext(ctx).IsValid() {
		ctx = extract(ctx, m)
	}
	return t.start(ctx, operation, m.Queue, trace.WithSpanKind(trace.SpanKindClient),
		messageAttributes(m, semconv.MessagingOperationTypeSettle))
}

func (tracer) Inject(ctx context.Context, metadata map[string]string) map[string]string {
	if _, ok := metadata["traceparent"]; ok || !trace.SpanContextFromContext(ctx).IsValid() {
		return metadata
	}
	merged := propagation.MapCarrier{}
	propagation.TraceContext{}.Inject(ctx, merged)
	if len(merged["tracestate"]) > maxTraceState {
		delete(merged, "tracestate")
	}
	maps.Copy(merged, metadata)
	return merged
}

// extract replaces the span in ctx with the trace context of m. If m has no trace context, extract
// still removes the span from ctx. Keeping that span, which was active when Worker.Run was called,
// would make it the parent of every untraced message.
func extract(ctx context.Context, m *queuebox.Message) context.Context {
	return propagation.TraceContext{}.Extract(trace.ContextWithSpanContext(ctx, trace.SpanContext{}), propagation.MapCarrier(m.Metadata))
}

func messageAttributes(m *queuebox.Message, operationType attribute.KeyValue) trace.SpanStartOption {
	return trace.WithAttributes(operationType, semconv.MessagingMessageID(m.ID), attribute.Int("messaging.queuebox.attempt", int(m.Attempt)))
}

//nolint:spancheck // the returned function ends the span
func (t tracer) start(ctx context.Context, operation, queue string, options ...trace.SpanStartOption) (context.Context, func(error)) {
	options = append(options, trace.WithAttributes(semconv.MessagingSystemKey.String("queuebox"),
		semconv.MessagingDestinationName(queue), semconv.MessagingOperationName(operation)))
	ctx, span := t.otel.Start(ctx, operation+" "+queue, options...)
	return ctx, func(err error) {
		if err != nil {
			span.SetStatus(codes.Error, "")
			span.SetAttributes(semconv.ErrorTypeKey.String(errorType(err)))
		}
		span.End()
	}
}

// errorType classifies err without using its text, which may quote a payload.
func errorType(err error) string {
	if e, ok := errors.AsType[*queuebox.Error](err); ok && e.Reason != "" {
		return string(e.Reason)
	}
	return fmt.Sprintf("%T", err)
}
