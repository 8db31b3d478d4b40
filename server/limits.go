package server

import (
	"context"
	"fmt"
	"net"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/queuebox/queuebox/internal/retry"
	"github.com/queuebox/queuebox/internal/share"
	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/internal/connlimit"
	"github.com/queuebox/queuebox/server/internal/grpcapi"
)

// bufferLimit returns the effective value of MaxBufferBytes.
func (c *Config) bufferLimit() int64 {
	return max(c.MaxBufferBytes, 3*grpcapi.MaxRequestBytes(c.MaxPayloadBytes))
}

// endedInterval is how often the server looks for stalled requests whose credential has ended.
const endedInterval = time.Second

// closeEnded frees what revoked and expired credentials hold (A8), until ctx ends.
func (s *Server) closeEnded(ctx context.Context) {
	for retry.Sleep(ctx, endedInterval) == nil {
		s.limiter.CloseEnded()
		s.http.CloseEnded() //nolint:contextcheck // concerns clients' requests, not ctx
	}
}

// newLimiter returns the connection limiter and its metrics. The limiter calls refused when it
// closes a principal's connection.
func newLimiter(cfg *Config, refused func(p *auth.Principal, limit string)) (*connlimit.Limiter, []prometheus.Collector, error) {
	if cfg.MaxBufferBytes < 1 || cfg.MaxClientConnections < 1 {
		return nil, nil, fmt.Errorf("invalid configuration: MaxBufferBytes (%d) and MaxClientConnections (%d) must be positive",
			cfg.MaxBufferBytes, cfg.MaxClientConnections)
	}

	closed := prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "queuebox_connections_closed_total",
		Help: "Connections closed to stay within a limit: `max_buffer_bytes`, `max_client_connections` or " +
			"`unauthenticated`. `shutdown` counts stalled connections closed during a drain, and `credential_ended` " +
			"those whose credential expired or was revoked.",
	}, []string{"cause"})
	for _, cause := range []connlimit.Cause{connlimit.CauseUnauthenticated, connlimit.CauseBufferBytes, connlimit.CauseConnections} {
		closed.WithLabelValues(string(cause))
	}

	limits := map[connlimit.Cause]string{
		connlimit.CauseConnections: grpcapi.LimitConnections, connlimit.CauseBufferBytes: grpcapi.LimitBuffers, connlimit.CauseCredential: grpcapi.LimitCredential,
	}
	l := connlimit.New(connlimit.Config{
		MaxBytes:       cfg.bufferLimit(),
		MaxConnections: cfg.MaxClientConnections,
		Now:            time.Now, //nolint:forbidigo // measures intervals only; never compared with a stored time
		Closed: func(client net.Addr, owner string, cause connlimit.Cause) {
			closed.WithLabelValues(string(cause)).Inc()
			if cause == connlimit.CauseBufferBytes || cause == connlimit.CauseConnections {
				cfg.Logger.Warn("closed a client connection to stay within a limit", "peer", client.String(), "limit", string(cause))
			}
			if limit := limits[cause]; limit != "" && owner != share.Everyone {
				refused(&auth.Principal{Name: owner}, limit)
			}
		},
	})

	return l, []prometheus.Collector{
		closed,
		prometheus.NewGaugeFunc(prometheus.GaugeOpts{
			Name: "queuebox_client_connections",
			Help: "Open connections on which the server has accepted a call.",
		}, func() float64 { n, _ := l.Usage(); return float64(n) }),
		prometheus.NewGaugeFunc(prometheus.GaugeOpts{
			Name: "queuebox_buffer_bytes",
			Help: "Estimated bytes of partly received requests and unsent responses on authenticated connections.",
		}, func() float64 { _, n := l.Usage(); return float64(n) }),
	}, nil
}
