package broker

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
	"github.com/queuebox/queuebox/storage"
)

// traceParent is the metadata key that identifies a message's trace. Its format is defined by
// https://www.w3.org/TR/trace-context/.
const traceParent = "traceparent"

// tracer records spans for the enqueue and delivery of messages. A nil tracer records nothing. Span
// names and attributes follow https://opentelemetry.io/docs/specs/semconv/messaging/.
type tracer struct{ otel trace.Tracer }

func newTracer(cfg *Config) *tracer {
	if cfg.TracerProvider == nil {
		return nil
	}
	return &tracer{cfg.TracerProvider.Tracer("github.com/queuebox/queuebox/server/broker",
		trace.WithInstrumentationVersion(cfg.Version), trace.WithSchemaURL(semconv.SchemaURL))}
}

// inheritTrace returns ms with the trace context of ctx added to each message that has none (E14).
// It makes the changes in a copy, because the caller may reuse ms for another trace.
func inheritTrace(ctx context.Context, ms []NewMessage) []NewMessage {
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
func injectTrace(ctx context.Context, m *NewMessage) {
	if _, ok := m.Metadata[traceParent]; ok {
		return
	}
	merged := propagation.MapCarrier{}
	maps.Copy(merged, m.Metadata)
	propagation.TraceContext{}.Inject(ctx, merged)
	if len(merged) <= MaxAttributes && mapBytes(merged, 0) <= MaxMetadataBytes {
		m.WireBytes += int64(mapBytes(merged, entryBytes) - mapBytes(m.Metadata, entryBytes))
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
func (t *tracer) start(ctx context.Context, operation string, operationType attribute.KeyValue, queue string, metadata storage.Metadata, at time.Time) trace.Span {
	ctx = propagation.TraceContext{}.Extract(withoutTrace(ctx), propagation.MapCarrier(metadata))
	_, span := t.otel.Start(ctx, operation+" "+queue, trace.WithSpanKind(trace.SpanKindServer), trace.WithTimestamp(at),
		trace.WithAttributes(semconv.MessagingSystemKey.String("queuebox"), semconv.MessagingDestinationName(queue),
			semconv.MessagingOperationName(operation), operationType))
	return span
}

// startEnqueue starts a span for each message. It returns the messages to store, with their trace
// contexts, and the spans to pass to endEnqueue.
func (t *tracer) startEnqueue(ctx context.Context, ms []NewMessage) ([]NewMessage, []trace.Span) {
	ms = inheritTrace(ctx, ms)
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

// endEnqueue ends the spans that startEnqueue returned. If err is not nil, the spans record its
// reason code but not its text, which may quote data from the request.
func endEnqueue(ctx context.Context, spans []trace.Span, items []storage.Enqueued, err error) {
	for i, span := range spans {
		if err != nil {
			reason := "CANCELLED"
			if !errors.Is(err, ctx.Err()) {
				reason = string(AsError(err).Reason)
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

// followUpsEnqueued records a span for each follow-up message that has a trace context.
func (t *tracer) followUpsEnqueued(ctx context.Context, ms []NewMessage, r *storage.Settled) {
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

// delivered records a span for each claimed message that has a trace context. The span starts when
// the claim was sent to the database, so it excludes the time that the worker spent waiting for a
// message to arrive.
func (t *tracer) delivered(ctx context.Context, res *ClaimResult) {
	if t == nil {
		return
	}
	for i := range res.Messages {
		if m := &res.Messages[i].Message; m.Metadata[traceParent] != "" {
			span := t.start(ctx, "deliver", semconv.MessagingOperationTypeReceive, res.Queue, m.Metadata, res.sent)
			span.SetAttributes(semconv.MessagingMessageID(wireid.Message(m.Ref)), semconv.MessagingClientID(m.WorkerID),
				attribute.Int("messaging.queuebox.attempt", int(m.Attempt)))
			span.End()
		}
	}
}
