package server

import (
	"cmp"
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/grpcapi"
	"github.com/queuebox/queuebox/server/internal/store"
)

// HealthCauseTrailer is the trailer in which a gRPC health check reports why the server is not
// serving. It has the same text as /readyz.
const HealthCauseTrailer = grpcapi.HealthCauseTrailer

const readyInterval, readyTimeout = time.Second, 3 * time.Second

// maxScrapes limits concurrent requests for /metrics, each of which holds a copy of all metrics.
const maxScrapes = 16

var (
	errStarting = errors.New("starting")
	errDraining = errors.New("draining")
)

// HTTP returns a handler for /livez and /readyz. It also serves /metrics if Config.Registry is a
// prometheus.Gatherer, as a *prometheus.Registry is.
func (s *Server) HTTP() http.Handler {
	mux := http.NewServeMux()
	if g, ok := s.cfg.Registry.(prometheus.Gatherer); ok {
		mux.Handle("GET /metrics", promhttp.HandlerFor(g, promhttp.HandlerOpts{MaxRequestsInFlight: maxScrapes}))
	}
	mux.HandleFunc("GET /livez", func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(w, "ok\n")
	})
	mux.HandleFunc("GET /readyz", func(w http.ResponseWriter, _ *http.Request) {
		if cause := s.unreadyCause(); cause != "" {
			http.Error(w, cause, http.StatusServiceUnavailable)
			return
		}
		_, _ = io.WriteString(w, "ok\n")
		if warning := s.replica.DB.DiskWarning(); warning != "" {
			_, _ = io.WriteString(w, "warning: "+warning+"\n")
		}
	})
	return mux
}

// GuardHost protects a handler that is served on addr, such as that of [Server.HTTP], from DNS
// rebinding. If addr is a loopback address, the result accepts only the host names that
// Config.HTTPHosts describes. Otherwise GuardHost returns h.
func (s *Server) GuardHost(addr net.Addr, h http.Handler) http.Handler {
	return s.http.GuardHost(addr, h)
}

// unreadyCause returns the reason why the server is not ready, or "" if it is ready.
func (s *Server) unreadyCause() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.notReady == nil {
		return ""
	}
	return describeUnready(s.notReady)
}

// DescribeUnready returns the text with which /readyz reports an error from opening the store. The
// text is safe to show to any client.
func DescribeUnready(err error) string { return describeUnready(store.Unready(err)) }

// describeUnready returns the cause of unreadiness in a form that is safe to show to any client.
func describeUnready(err error) string {
	if errors.Is(err, errStarting) || errors.Is(err, errDraining) {
		return err.Error()
	}
	return "not ready: " + api.AsError(err).Message
}

// watchReady probes the database and its schema until ctx ends.
func (s *Server) watchReady(ctx context.Context) {
	for tick := time.Tick(readyInterval); ; {
		select {
		case <-ctx.Done():
			return
		case <-tick:
			s.checkReady(ctx)
		}
	}
}

func (s *Server) checkReady(ctx context.Context) {
	call, cancel := context.WithTimeout(ctx, readyTimeout)
	defer cancel()
	s.setReadiness(ctx, s.replica.DB.Check(call))
}

// setReadiness records the result of a readiness check; a nil err means ready. If the result
// differs from the previous one, setReadiness logs the change and updates the queuebox_ready metric
// and the gRPC health status. Once shutdown has begun, the server never becomes ready again.
func (s *Server) setReadiness(ctx context.Context, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	old := s.notReady
	if errors.Is(old, errDraining) {
		return
	}
	s.notReady = err
	switch {
	case err == nil && old != nil:
		s.cfg.Logger.InfoContext(ctx, "ready")
		s.ready.Set(1)
		s.grpc.SetHealth("")
	case err != nil && (old == nil || describeUnready(old) != describeUnready(err)):
		if !errors.Is(err, errDraining) { // the shutdown has its own log message
			s.cfg.Logger.WarnContext(ctx, "not ready", "error", cmp.Or(errors.Unwrap(err), err))
		}
		s.ready.Set(0)
		s.grpc.SetHealth(describeUnready(err))
	}
}
