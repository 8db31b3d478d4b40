package broker

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
	semconv "go.opentelemetry.io/otel/semconv/v1.43.0"
	"go.opentelemetry.io/otel/trace"

	"github.com/queuebox/queuebox/storage"
)

func TestE14MessagesInheritTheCallersTrace(t *testing.T) {
	parent := trace.NewSpanContext(trace.SpanContextConfig{TraceID: trace.TraceID{1}, SpanID: trace.SpanID{2}})
	ms := []NewMessage{
		{Metadata: storage.Metadata{"a": "b"}},
		{Metadata: storage.Metadata{traceParent: "its own"}},
		{Metadata: storage.Metadata{"full": strings.Repeat("x", MaxMetadataBytes-4)}},
	}
	got := inheritTrace(trace.ContextWithSpanContext(t.Context(), parent), ms)
	require.Equal(t, storage.Metadata{"a": "b", traceParent: "00-01000000000000000000000000000000-0200000000000000-00"}, got[0].Metadata)
	require.EqualValues(t, contentBytes(&got[0])-contentBytes(&ms[0]), got[0].WireBytes, "C13")
	require.Equal(t, ms[1:], got[1:])
	require.Len(t, ms[0].Metadata, 1, "the caller's message is unchanged")
}

func TestBrokerStartsATraceForAnUntracedMessage(t *testing.T) {
	recorder := tracetest.NewSpanRecorder()
	h := newHarness(t, func(c *Config) { c.TracerProvider = sdktrace.NewTracerProvider(sdktrace.WithSpanProcessor(recorder)) })
	_, err := h.EnqueueOne(t.Context(), Caller{}, NewMessage{Queue: "q", IdempotencyKey: "k"})
	require.NoError(t, err)
	_, err = h.Renew(t.Context(), Caller{}, "q", []Renewal{{Claim: RefOf(h.take())}})
	require.NoError(t, err)
	_, err = h.EnqueueOne(t.Context(), Caller{}, NewMessage{Queue: "q", IdempotencyKey: "k", Priority: 1})
	require.Error(t, err)

	spans := recorder.Ended()
	require.Len(t, spans, 3, "two enqueues and a delivery, but no renewal")
	require.Equal(t, spans[0].SpanContext().SpanID(), spans[1].Parent().SpanID())
	require.Contains(t, spans[2].Attributes(), semconv.ErrorTypeKey.String("IDEMPOTENCY_KEY_REUSED"))
}

func TestUnsampledNewTraceIsNotStored(t *testing.T) {
	unsampled := newTracer(&Config{TracerProvider: sdktrace.NewTracerProvider(sdktrace.WithSampler(sdktrace.NeverSample()))})
	ms, _ := unsampled.startEnqueue(t.Context(), []NewMessage{{Queue: "q"}})
	require.Empty(t, ms[0].Metadata)
}

func TestDisabledTracingAllocatesNothing(t *testing.T) {
	off, ms := newTracer(&Config{}), make([]NewMessage, 1)
	res := ClaimResult{Messages: []storage.Claimed{{Message: storage.Message{Metadata: storage.Metadata{traceParent: "p"}}}}}
	require.Zero(t, testing.AllocsPerRun(1000, func() {
		_, spans := off.startEnqueue(withoutTrace(t.Context()), ms)
		endEnqueue(t.Context(), spans, nil, nil)
		off.delivered(t.Context(), &res)
	}))
}
