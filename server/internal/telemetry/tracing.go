package telemetry

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/propagation"
	semconv "go.opentelemetry.io/otel/semconv/v1.43.0"
	"go.opentelemetry.io/otel/trace"

	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/storage"
)

// traceParent is the metadata key that identifies a message's trace. Its format is defined by
// https://www.w3.org/TR/trace-context/.
const traceParent = "traceparent"

// Tracer records spans for the enqueue and delivery of messages. A nil tracer records nothing. Span
// names and attributes follow https://opentelemetry.io/docs/specs/semconv/messaging/.
type Tracer struct{ otel trace.Tracer }

// NewTracer returns a tracer, or nil if provider is nil. version is the server's version.
func NewTracer(provider trace.TracerProvider, version string) *Tracer {
	if provider == nil {
		return nil
	}
	return &Tracer{provider.Tracer("github.com/queuebox/queuebox/server",
		trace.WithInstrumentationVersion(version), trace.WithSchemaURL(semconv.SchemaURL))}
}

// InheritTrace returns ms with the trace context of ctx added to each message that has none (E14).
// It makes the changes in a copy, because the caller may reuse ms for another trace.
func InheritTrace(ctx context.Context, ms []storage.NewMessage) []storage.NewMessage {
	if !trace.SpanContextFromContext(ctx).IsValid() {
		return ms
	}
	ms = slices.Clone(ms)
	for i := range ms {
		injectTrace(ctx, &ms[i])
	}
	return ms
}

// injectTrace stores the trace context of ctx in a validated message. It does nothing if the
// message already has a trace context or if its metadata would become too large.
func injectTrace(ctx context.Context, m *storage.NewMessage) {
	if _, ok := m.Metadata[traceParent]; ok {
		return
	}
	merged := propagation.MapCarrier{}
	maps.Copy(merged, m.Metadata)
	propagation.TraceContext{}.Inject(ctx, merged)
	if len(merged) <= api.MaxAttributes && api.MapBytes(merged, 0) <= api.MaxMetadataBytes {
		m.WireBytes += int64(api.MapBytes(merged, api.EntryBytes) - api.MapBytes(m.Metadata, api.EntryBytes))
		m.Metadata = storage.Metadata(merged)
	}
}

// withoutTrace removes the current span, if any, from ctx.
func withoutTrace(ctx context.Context) context.Context {
	if !trace.SpanContextFromContext(ctx).IsValid() {
		return ctx
	}
	return trace.ContextWithSpanContext(ctx, trace.SpanContext{})
}

// start starts a span in the trace that metadata identifies, or in a new trace if there is none.
//
//nolint:spancheck // the caller ends the span
func (t *Tracer) start(ctx context.Context, operation string, operationType attribute.KeyValue, queue string, metadata storage.Metadata, at time.Time) trace.Span {
	ctx = propagation.TraceContext{}.Extract(withoutTrace(ctx), propagation.MapCarrier(metadata))
	_, span := t.otel.Start(ctx, operation+" "+queue, trace.WithSpanKind(trace.SpanKindServer), trace.WithTimestamp(at),
		trace.WithAttributes(semconv.MessagingSystemKey.String("queuebox"), semconv.MessagingDestinationName(queue),
			semconv.MessagingOperationName(operation), operationType))
	return span
}

// StartEnqueue starts a span for each message. It returns the messages to store, with their trace
// contexts, and the spans to pass to EndEnqueue.
func (t *Tracer) StartEnqueue(ctx context.Context, ms []storage.NewMessage) ([]storage.NewMessage, []trace.Span) {
	ms = InheritTrace(ctx, ms)
	if t == nil {
		return ms, nil
	}
	ms = slices.Clone(ms)
	spans := make([]trace.Span, len(ms))
	for i := range ms {
		spans[i] = t.start(ctx, "enqueue", semconv.MessagingOperationTypeSend, ms[i].Queue, ms[i].Metadata, time.Time{})
		if spans[i].SpanContext().IsSampled() {
			injectTrace(trace.ContextWithSpan(ctx, spans[i]), &ms[i])
		}
	}
	return ms, spans
}

// EndEnqueue ends the spans that StartEnqueue returned. If err is not nil, the spans record its
// reason code but not its text, which may quote data from the request.
func EndEnqueue(ctx context.Context, spans []trace.Span, items []storage.Enqueued, err error) {
	for i, span := range spans {
		if err != nil {
			reason := "CANCELLED"
			if !errors.Is(err, ctx.Err()) {
				reason = string(api.AsError(err).Reason)
			}
			span.SetStatus(codes.Error, "")
			span.SetAttributes(semconv.ErrorTypeKey.String(reason))
		} else if i < len(items) { // items is empty during a panic
			setEnqueued(span, items[i].Ref, items[i].Status == storage.EnqueueDuplicate)
		}
		span.End()
	}
}

func setEnqueued(span trace.Span, ref storage.Ref, duplicate bool) {
	span.SetAttributes(semconv.MessagingMessageID(wireid.Message(ref)), attribute.Bool("messaging.queuebox.duplicate", duplicate))
}

// FollowUpsEnqueued records a span for each follow-up message that has a trace context.
func (t *Tracer) FollowUpsEnqueued(ctx context.Context, ms []storage.NewMessage, r *storage.Settled) {
	if t == nil {
		return
	}
	for i := range ms {
		if ms[i].Metadata[traceParent] != "" {
			span := t.start(ctx, "enqueue", semconv.MessagingOperationTypeSend, ms[i].Queue, ms[i].Metadata, time.Time{})
			setEnqueued(span, r.FollowUps[i], r.Duplicates[i])
			span.End()
		}
	}
}

// Delivered records a span for each claimed message that has a trace context. The span starts when
// the claim was sent to the database, so it excludes the time that the worker spent waiting for a
// message to arrive.
func (t *Tracer) Delivered(ctx context.Context, queue string, ms []storage.Claimed, sent time.Time) {
	if t == nil {
		return
	}
	for i := range ms {
		if m := &ms[i].Message; m.Metadata[traceParent] != "" {
			span := t.start(ctx, "deliver", semconv.MessagingOperationTypeReceive, queue, m.Metadata, sent)
			span.SetAttributes(semconv.MessagingMessageID(wireid.Message(m.Ref)), semconv.MessagingClientID(m.WorkerID),
				attribute.Int("messaging.queuebox.attempt", int(m.Attempt)))
			span.End()
		}
	}
}
