package broker_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
	semconv "go.opentelemetry.io/otel/semconv/v1.43.0"
	"go.opentelemetry.io/otel/trace"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker"
	"github.com/queuebox/queuebox/server/internal/replica/replicatest"
	"github.com/queuebox/queuebox/server/internal/telemetry"
	"github.com/queuebox/queuebox/server/options"
	"github.com/queuebox/queuebox/storage"
)

// Rules: E14
func TestTracing_MessagesInheritTheCallersTrace(t *testing.T) {
	parent := trace.NewSpanContext(trace.SpanContextConfig{TraceID: trace.TraceID{1}, SpanID: trace.SpanID{2}})
	ms := []storage.NewMessage{
		{Metadata: storage.Metadata{"a": "b"}},
		{Metadata: storage.Metadata{"traceparent": "its own"}},
		{Metadata: storage.Metadata{"full": strings.Repeat("x", api.MaxMetadataBytes-4)}},
	}
	got := telemetry.InheritTrace(trace.ContextWithSpanContext(t.Context(), parent), ms)
	require.Equal(t, storage.Metadata{"a": "b", "traceparent": "00-01000000000000000000000000000000-0200000000000000-00"}, got[0].Metadata)
	require.EqualValues(t, api.ContentBytes(&got[0])-api.ContentBytes(&ms[0]), got[0].WireBytes, "C13")
	require.Equal(t, ms[1:], got[1:])
	require.Len(t, ms[0].Metadata, 1, "the caller's message is unchanged")
}

func TestTracing_BrokerStartsATraceForAnUntracedMessage(t *testing.T) {
	recorder := tracetest.NewSpanRecorder()
	h := replicatest.New(t, func(c *options.Options) {
		c.TracerProvider = sdktrace.NewTracerProvider(sdktrace.WithSpanProcessor(recorder))
	})
	_, err := h.EnqueueOne(t.Context(), access.Caller{}, storage.NewMessage{Queue: "q", IdempotencyKey: "k"})
	require.NoError(t, err)
	_, err = h.Renew(t.Context(), access.Caller{}, "q", []broker.Renewal{{Claim: api.RefOf(h.Take())}})
	require.NoError(t, err)
	_, err = h.EnqueueOne(t.Context(), access.Caller{}, storage.NewMessage{Queue: "q", IdempotencyKey: "k", Priority: 1})
	require.Error(t, err)

	spans := recorder.Ended()
	require.Len(t, spans, 3, "two enqueues and a delivery, but no renewal")
	require.Equal(t, spans[0].SpanContext().SpanID(), spans[1].Parent().SpanID())
	require.Contains(t, spans[2].Attributes(), semconv.ErrorTypeKey.String("IDEMPOTENCY_KEY_REUSED"))
}
