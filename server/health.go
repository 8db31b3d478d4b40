package server

import (
	"cmp"
	"context"
	"errors"
	"io"
	"net/http"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/queuebox/queuebox/server/broker"
)

const readyInterval, readyTimeout = time.Second, 3 * time.Second

var (
	errStarting = errors.New("starting")
	errDraining = errors.New("draining")
)

// HTTP returns a handler for /livez and /readyz. It also serves /metrics if Config.Registry is a
// prometheus.Gatherer, as a *prometheus.Registry is.
func (s *Server) HTTP() http.Handler {
	mux := http.NewServeMux()
	if g, ok := s.cfg.Registry.(prometheus.Gatherer); ok {
		mux.Handle("GET /metrics", promhttp.HandlerFor(g, promhttp.HandlerOpts{}))
	}
	mux.HandleFunc("GET /livez", func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(w, "ok\n")
	})
	mux.HandleFunc("GET /readyz", func(w http.ResponseWriter, _ *http.Request) {
		s.mu.Lock()
		err := s.notReady
		s.mu.Unlock()
		switch {
		case err == nil:
			_, _ = io.WriteString(w, "ok\n")
		case errors.Is(err, errStarting), errors.Is(err, errDraining):
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
		default:
			http.Error(w, "not ready: "+broker.AsError(err).Message, http.StatusServiceUnavailable)
		}
	})
	return mux
}

// watchReady probes the database and its schema version until ctx ends (D7).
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
	s.setReadiness(ctx, s.broker.Ready(call))
}

// setReadiness publishes and logs a change in readiness. A draining server never becomes ready.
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
		s.grpc.SetServing(true)
	case err != nil && (old == nil || errors.Is(old, errStarting)):
		s.cfg.Logger.WarnContext(ctx, "not ready", "error", cmp.Or(errors.Unwrap(err), err))
		s.ready.Set(0)
		s.grpc.SetServing(false)
	}
}
