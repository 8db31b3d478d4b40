package httpapi

import (
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"net"
	"net/http"
)

// Listener is an HTTP server with limits on its connections and their buffers.
type Listener struct {
	cfg    Config
	http   *http.Server
	limits *limiter
	// guard, if set, wraps the handler once Serve knows the address.
	guard func(net.Addr, http.Handler) http.Handler
	// abort cancels the context of every request.
	abort context.CancelFunc
}

// newListener returns a Listener whose http.Server still needs a Handler and a ConnContext.
func newListener(cfg Config, level slog.Level) *Listener {
	base, abort := context.WithCancel(context.Background())
	s := &Listener{cfg: cfg, limits: newLimiter(&cfg, level), abort: abort}
	// Without HTTP/2, a connection has one request at a time. The limit on connections then also
	// limits requests.
	var protocols http.Protocols
	protocols.SetHTTP1(true)
	s.http = &http.Server{
		Protocols: &protocols, MaxHeaderBytes: maxHeaderBytes, ReadHeaderTimeout: headerTimeout, IdleTimeout: idleTimeout,
		BaseContext: func(net.Listener) context.Context { return base }, ConnState: s.limits.changed,
	}
	return s
}

// Serve accepts connections until the server is stopped or the listener fails.
func (s *Listener) Serve(lis net.Listener) error {
	if s.guard != nil {
		s.http.Handler = s.guard(lis.Addr(), s.http.Handler)
	}
	if config := s.cfg.Authenticator.TLSConfig("http/1.1"); config != nil {
		lis = tls.NewListener(lis, config)
	}
	if err := s.http.Serve(lis); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}

// GracefulStop closes the listener and waits until the requests in progress finish or ctx ends.
func (s *Listener) GracefulStop(ctx context.Context) { _ = s.http.Shutdown(ctx) }

// Stop closes the listener and all connections, and waits for the handlers to return.
func (s *Listener) Stop() {
	s.limits.closeAll()
	s.abort()
	_ = s.http.Close()
	s.limits.open.Wait()
}
