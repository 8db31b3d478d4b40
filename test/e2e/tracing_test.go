package e2e

import (
	"context"
	"errors"
	"net"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracehttp"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	tracepb "go.opentelemetry.io/proto/otlp/trace/v1"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"

	queuebox "github.com/queuebox/queuebox/client/go"
	"github.com/queuebox/queuebox/client/go/otelqueuebox"
	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/testutil/otlptest"
	"github.com/queuebox/queuebox/test/testutil/rawworker"
)

// Rules: E14
func TestTracing_OneTraceFromProducerToFollowUp(t *testing.T) {
	EachParallel(t, func(t *testing.T, db *Database) {
		const secret = "do-not-export"
		ctx, receiver := callContext(t), otlptest.Start(t)
		env := receiver.Env()
		if db.Name == EnginePostgres { // the other engines cover the default, HTTP
			env = append(env, "OTEL_EXPORTER_OTLP_PROTOCOL=grpc")
		}
		s := Start(t, Options{Storage: db.URL, Env: env})

		// An empty poll and a health check create no spans.
		stubs := s.Client(t)
		require.Empty(t, claim(t, stubs, "q", 1, time.Minute))
		_, err := stubs.Health.Check(ctx, &healthpb.HealthCheckRequest{})
		require.NoError(t, err)

		exporter, err := otlptracehttp.New(ctx, otlptracehttp.WithEndpointURL(receiver.URL+"/v1/traces"))
		require.NoError(t, err)
		provider := sdktrace.NewTracerProvider(sdktrace.WithSyncer(exporter))
		defer func() { require.NoError(t, provider.Shutdown(ctx)) }()
		client, err := queuebox.Dial(s.Addr, queuebox.WithTracer(otelqueuebox.NewTracer(provider)), queuebox.WithLogger(nil), queuebox.WithRequestTimeout(time.Minute))
		require.NoError(t, err)
		defer func() { require.NoError(t, client.Close()) }()

		m := queuebox.NewMessage{Payload: []byte(secret), IdempotencyKey: secret, Metadata: map[string]string{"user": secret}}
		first, span := provider.Tracer("test").Start(ctx, "first")
		_, err = client.Enqueue(first, "q", m)
		span.End()
		require.NoError(t, err)
		second, span := provider.Tracer("test").Start(ctx, "second")
		again, err := client.EnqueueBatch(second, "q", []queuebox.NewMessage{m})
		span.End()
		require.NoError(t, err)
		require.True(t, again[0].Duplicate)

		// The worker runs inside an unrelated span, which must not become a parent.
		running, stop := context.WithCancel(second)
		var wg sync.WaitGroup
		defer wg.Wait()
		defer stop()
		wg.Go(func() {
			assert.NoError(t, rawworker.Run(running, queuebox.NewWorker(client, queuebox.WorkerConfig{}), "q", func(ctx context.Context, h *queuebox.Handle) error {
				assert.Equal(t, secret, h.Message().Metadata["user"])
				if h.Message().Attempt == 1 {
					return queuebox.RetryAfter(errors.New(secret), time.Millisecond)
				}
				require.NoError(t, h.SetFollowUps(queuebox.FollowUp{Queue: "next"}))
				_, err := h.Complete(ctx)
				return err
			}))
		})
		receiver.Wait(t, "process q", 2)
		next := claimSoon(t, stubs, "next", time.Minute)
		receiver.Wait(t, "deliver q", 2)
		receiver.Wait(t, "deliver next", 1)

		require.ElementsMatch(t, []string{
			"first",
			"first > send q",
			"first > send q > enqueue q",
			"first > send q > deliver q",
			"first > send q > process q (failed)",
			"first > send q > process q (failed) > retry q",
			"first > send q > deliver q",
			"first > send q > process q",
			"first > send q > process q > complete q",
			"first > send q > process q > complete q > enqueue next",
			"first > send q > process q > complete q > deliver next",
			"second",
			"second > send q",
			"second > send q > enqueue q",
		}, spanPaths(receiver.Spans()))
		require.Contains(t, receiver.String(), next.GetMessage().GetMessageId())
		require.NotContains(t, receiver.String(), next.GetClaimToken())
		require.NotContains(t, receiver.String(), secret)
	})
}

// spanPaths describes each span by its name, preceded by the names of its ancestors.
func spanPaths(spans []*tracepb.Span) (paths []string) {
	byID := map[string]*tracepb.Span{}
	for _, s := range spans {
		byID[string(s.GetTraceId())+string(s.GetSpanId())] = s
	}
	var path func(s *tracepb.Span) string
	path = func(s *tracepb.Span) string {
		name := s.GetName()
		if s.GetStatus().GetCode() == tracepb.Status_STATUS_CODE_ERROR {
			name += " (failed)"
		}
		if len(s.GetParentSpanId()) == 0 {
			return name
		}
		return path(byID[string(s.GetTraceId())+string(s.GetParentSpanId())]) + " > " + name
	}
	for _, s := range spans {
		paths = append(paths, path(s))
	}
	return paths
}

// The headers are stored although this server exports no spans.
//
// Rules: E14
func TestTracing_TraceHeadersAreStored(t *testing.T) {
	t.Parallel()
	c := SQLite(t).Start(t).Client(t)
	headers := map[string]string{"traceparent": "00-11111111111111111111111111111111-2222222222222222-01", "tracestate": "a=b"}
	ctx := metadata.NewOutgoingContext(callContext(t), metadata.New(headers))
	plain := []*queueboxv1.EnqueueRequest{{Queue: "q"}}
	// next claims the message that a call enqueued. It returns a completion that enqueues another.
	next := func(_ any, err error) *queueboxv1.CompleteRequest {
		require.NoError(t, err)
		m := claimOne(t, c, "q", time.Hour)
		require.Equal(t, headers, m.GetMessage().GetMetadata())
		req := completion("q", m)
		req.FollowUps = plain
		return req
	}
	next(c.Enqueue(ctx, plain[0]))
	req := next(c.BatchEnqueue(ctx, &queueboxv1.BatchEnqueueRequest{Requests: plain}))
	req = next(c.Complete(ctx, req))
	next(c.BatchSettle(ctx, &queueboxv1.BatchSettleRequest{Items: []*queueboxv1.SettleItem{{Action: &queueboxv1.SettleItem_Complete{Complete: req}}}}))

	_, err := c.Enqueue(metadata.AppendToOutgoingContext(callContext(t), "traceparent", "malformed"), plain[0])
	require.NoError(t, err)
	require.Empty(t, claimOne(t, c, "q", time.Hour).GetMessage().GetMetadata())
}

func TestTracing_UnresponsiveCollectorBlocksNothing(t *testing.T) {
	t.Parallel()
	collector, err := net.Listen("tcp", "127.0.0.1:0") // never responds
	require.NoError(t, err)
	defer func() { _ = collector.Close() }()
	s := Start(t, Options{Storage: SQLite(t).URL, Env: []string{
		"OTEL_EXPORTER_OTLP_ENDPOINT=http://" + collector.Addr().String(),
		"OTEL_EXPORTER_OTLP_TIMEOUT=3600000", "OTEL_BSP_EXPORT_TIMEOUT=3600000",
		"OTEL_BSP_MAX_QUEUE_SIZE=2", "OTEL_BSP_MAX_EXPORT_BATCH_SIZE=1",
		"OTEL_EXPORTER_OTLP_HEADERS=malformed: api-key",
	}})
	c := s.Client(t)
	enqueueMany(t, c, "q", 50)
	require.Len(t, claim(t, c, "q", 50, time.Hour), 50)
	s.Signal(syscall.SIGTERM)
	code, err := s.ExitCode(hangTimeout)
	require.NoError(t, err)
	require.Zero(t, code)
	require.Contains(t, s.Log(), "failed to export the remaining spans")
	require.Contains(t, s.Log(), "parse headers")
	require.NotContains(t, s.Log(), "api-key")
}
