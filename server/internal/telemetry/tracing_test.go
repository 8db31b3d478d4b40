package telemetry

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"

	"github.com/queuebox/queuebox/storage"
)

func TestTracing_UnsampledNewTraceIsNotStored(t *testing.T) {
	unsampled := NewTracer(sdktrace.NewTracerProvider(sdktrace.WithSampler(sdktrace.NeverSample())), "")
	ms, _ := unsampled.StartEnqueue(t.Context(), []storage.NewMessage{{Queue: "q"}})
	require.Empty(t, ms[0].Metadata)
}

func TestTracing_DisabledTracingAllocatesNothing(t *testing.T) {
	off, ms := NewTracer(nil, ""), make([]storage.NewMessage, 1)
	claimed := []storage.Claimed{{Message: storage.Message{Metadata: storage.Metadata{traceParent: "p"}}}}
	require.Zero(t, testing.AllocsPerRun(1000, func() {
		_, spans := off.StartEnqueue(withoutTrace(t.Context()), ms)
		EndEnqueue(t.Context(), spans, nil, nil)
		off.Delivered(t.Context(), "q", claimed, time.Time{})
	}))
}
