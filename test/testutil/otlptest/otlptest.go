// Package otlptest receives OpenTelemetry traces over OTLP/gRPC and OTLP/HTTP.
package otlptest

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"sync"
	"testing"
	"time"

	collectorpb "go.opentelemetry.io/proto/otlp/collector/trace/v1"
	tracepb "go.opentelemetry.io/proto/otlp/trace/v1"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
)

// Receiver stores the spans that exporters send to it.
type Receiver struct {
	collectorpb.UnimplementedTraceServiceServer
	// URL is the endpoint for both OTLP/gRPC and OTLP/HTTP.
	URL string

	mu       sync.Mutex
	received []*tracepb.ResourceSpans
}

// Start starts a Receiver that stops when the test ends.
func Start(tb testing.TB) *Receiver {
	tb.Helper()
	r, rpc, mux := &Receiver{}, grpc.NewServer(), http.NewServeMux()
	collectorpb.RegisterTraceServiceServer(rpc, r)
	mux.Handle("/", rpc)
	mux.HandleFunc("POST /v1/traces", func(w http.ResponseWriter, req *http.Request) {
		var export collectorpb.ExportTraceServiceRequest
		if body, err := io.ReadAll(req.Body); err != nil || proto.Unmarshal(body, &export) != nil {
			w.WriteHeader(http.StatusBadRequest)
			return
		}
		_, _ = r.Export(req.Context(), &export)
	})
	web := httptest.NewUnstartedServer(mux)
	web.Config.Protocols = new(http.Protocols)
	web.Config.Protocols.SetHTTP1(true)
	web.Config.Protocols.SetUnencryptedHTTP2(true)
	web.Start()
	tb.Cleanup(web.Close)
	r.URL = web.URL
	return r
}

// Env returns the variables that make a process export its spans to r every 10 ms.
func (r *Receiver) Env() []string {
	return []string{"OTEL_EXPORTER_OTLP_ENDPOINT=" + r.URL, "OTEL_BSP_SCHEDULE_DELAY=10"}
}

// Export implements the OTLP trace service.
func (r *Receiver) Export(_ context.Context, req *collectorpb.ExportTraceServiceRequest) (*collectorpb.ExportTraceServiceResponse, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.received = append(r.received, req.GetResourceSpans()...)
	return &collectorpb.ExportTraceServiceResponse{}, nil
}

// Spans returns the spans received so far.
func (r *Receiver) Spans() (spans []*tracepb.Span) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, resource := range r.received {
		for _, scope := range resource.GetScopeSpans() {
			spans = append(spans, scope.GetSpans()...)
		}
	}
	return spans
}

// Wait waits until at least n spans with the given name have arrived, and returns them.
func (r *Receiver) Wait(tb testing.TB, name string, n int) []*tracepb.Span {
	tb.Helper()
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(5 * time.Millisecond) {
		spans := slices.DeleteFunc(r.Spans(), func(s *tracepb.Span) bool { return s.GetName() != name })
		if len(spans) >= n {
			return spans
		}
		if time.Now().After(deadline) {
			tb.Fatalf("received %d spans named %q, want %d", len(spans), name, n)
		}
	}
}

// String formats all trace data received so far as protobuf text.
func (r *Receiver) String() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return fmt.Sprint(r.received)
}
