// Package server embeds QueueBox in a Go program.
//
// Create a Server with [New]. Then call [Server.Serve] to accept gRPC connections, or [Server.Run]
// to run without a listener. In both cases [Server.Client] returns an in-process Go client.
// [Server.ServeListeners] can also serve the HTTP/JSON API.
//
// The RPCs are in internal/grpcapi, and their logic is in internal/broker.
package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"

	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/authn"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/connlimit"
	"github.com/queuebox/queuebox/server/internal/console"
	"github.com/queuebox/queuebox/server/internal/grpcapi"
	"github.com/queuebox/queuebox/server/internal/httpapi"
	"github.com/queuebox/queuebox/server/internal/replica"
	"github.com/queuebox/queuebox/server/internal/telemetry/fault"
	"github.com/queuebox/queuebox/server/options"
	"github.com/queuebox/queuebox/server/relay"
)

// MaxPayloadLimit is the largest allowed Config.MaxPayloadBytes.
const MaxPayloadLimit = api.MaxPayloadLimit

// settleGrace limits how long shutdown waits for workers to report the outcome of the messages that
// they have claimed. Leases are stored in the database, so a worker that takes longer can still
// report its outcome to another replica.
const settleGrace = 5 * time.Second

// Config configures a Server. Start from [DefaultConfig] and set Store. The limits on connections
// and buffers apply separately to each listener.
type Config struct {
	options.Options
	// Security configures TLS and authentication for the listeners. See also [Server.Client].
	Security authn.Config
	// DrainTimeout limits how long Run and Serve continue after their context ends.
	DrainTimeout time.Duration
	// MaxConnectionAge is the approximate lifetime of a connection. Closing old connections makes
	// clients reconnect, which spreads them over newly added replicas. Zero means no limit.
	MaxConnectionAge time.Duration
	// MaxClientConnections limits the number of authenticated connections. A connection counts as
	// authenticated once the server has accepted an API call on it. At the limit, the server closes
	// a connection of the principal that has most: an idle one, or else the new one, or else a busy one.
	MaxClientConnections int
	// MaxBufferBytes limits the memory that authenticated connections use for partly received
	// requests and unsent responses. Above the limit, the server closes connections of the principal
	// that holds most, starting with those whose buffers are largest and oldest. A value below
	// 3 * (MaxPayloadBytes + 16 MiB) is raised to that size.
	MaxBufferBytes int64
	// HTTPHosts lists the host names, without ports, that clients may use to reach Listeners.HTTP,
	// and Listeners.Inbox if it has a loopback address. IP addresses, "localhost" and the names in the
	// server's certificate are always allowed. Other names are refused to prevent DNS rebinding.
	HTTPHosts []string
	// Console selects what the web console on Listeners.HTTP allows. It does not restrict the API.
	Console ConsoleMode
	// Relay, if set, configures sources, routers, destinations and schedules. See [relay.Parse].
	Relay *relay.Config
}

// DefaultConfig returns a Config that lacks only a Store.
func DefaultConfig() Config {
	return Config{
		Options: options.Default(), DrainTimeout: 20 * time.Second, MaxConnectionAge: 30 * time.Minute,
		MaxClientConnections: 2000, MaxBufferBytes: 64 << 20,
	}
}

// Server is one QueueBox replica.
type Server struct {
	cfg      Config
	replica  *replica.Replica
	sessions *console.Sessions
	grpc     *grpcapi.Server
	local    *localClients
	http     *httpapi.Server
	relay    *relay.Relay
	inbox    *httpapi.Listener
	authn    *authn.Authenticator
	limiter  *connlimit.Limiter
	started  atomic.Bool

	ready prometheus.Gauge
	mu    sync.Mutex
	// notReady is the reason why the server is not ready, or nil if it is ready.
	notReady error
}

// New returns a Server without querying the database. The caller must call one of Run, Serve and
// ServeListeners once, and close the store after that call returns.
//
// The gRPC options in opts are applied after the server's own. Chained interceptors in opts run
// after the built-in interceptors for logging, metrics, panic recovery, error mapping and
// authentication. To reject a call, an interceptor returns a gRPC status error. The options apply
// only to Listeners.GRPC. Do not replace the codec or pass grpc.InTapHandle. Configure TLS in
// Config.Security, because passing grpc.Creds disables MaxClientConnections and MaxBufferBytes.
func New(cfg Config, opts ...grpc.ServerOption) (*Server, error) {
	if cfg.DrainTimeout <= 0 || cfg.MaxConnectionAge < 0 {
		return nil, fmt.Errorf("invalid configuration: DrainTimeout (%v) must be positive and MaxConnectionAge (%v) must not be negative",
			cfg.DrainTimeout, cfg.MaxConnectionAge)
	}

	var r *replica.Replica
	limiter, collectors, err := newLimiter(&cfg, func(p *auth.Principal, limit string) {
		r.Access.Refused(context.Background(), p, grpcapi.ActionClose, limit)
	})
	if err != nil {
		return nil, err
	}

	var s *Server
	r, err = replica.New(cfg.Options, replica.Transport{
		RequirePrincipal: cfg.Security.AuthFile != "",
		Lookup:           func(identities []auth.Identity) *auth.Principal { return s.authn.Lookup(identities) },
		Origin:           grpcapi.Origin,
		// Delay a principal's claims while its unsent responses pile up. The server could otherwise
		// claim messages faster than it can send them, and disconnect healthy workers.
		BeforeClaim: limiter.WaitForReaders,
	})
	if err != nil {
		return nil, err
	}

	s = &Server{cfg: cfg, replica: r, limiter: limiter, notReady: errStarting, ready: prometheus.NewGauge(prometheus.GaugeOpts{
		Name: "queuebox_ready",
		Help: "[STABLE] 1 if the replica can serve requests. Otherwise 0, and `/readyz` gives the reason.",
	})}
	for _, c := range append(collectors, s.ready) {
		if err := cfg.Registry.Register(c); err != nil {
			return nil, fmt.Errorf("register metrics: %w", err)
		}
	}

	s.sessions = console.NewSessions(r.DB, r.Access, r.Broker.Jobs)
	if s.authn, err = authn.New(cfg.Security, cfg.Logger, cfg.Registry); err != nil {
		return nil, err
	}
	s.authn.Audit = func(params ...any) {
		r.Access.AuditAction(context.Background(), nil, "ChangeAccess", "", nil, params...)
	}
	s.authn.Reloaded = s.ReportReload

	s.relay, err = relay.New(cfg.Relay, r, relay.Options{
		Logger: cfg.Logger, Registry: cfg.Registry,
		QueueDefaults: cfg.QueueDefaults, MaxPayloadBytes: cfg.MaxPayloadBytes, StopTimeout: cfg.DrainTimeout,
	})
	if err != nil {
		return nil, err
	}

	s.grpc, err = grpcapi.New(r, grpcapi.Config{
		Options:          cfg.Options,
		MaxConnectionAge: cfg.MaxConnectionAge,
		Authenticator:    s.authn,
		Limiter:          limiter,
		ReplayRejected:   r.ReplayRejected,
		ServerOptions:    opts,
	})
	if err != nil {
		return nil, err
	}
	s.local = &localClients{newServer: s.grpc.NewInProcess}

	httpConfig := httpapi.Config{
		Logger: cfg.Logger, Policy: r.Access, Authenticator: s.authn, Hosts: cfg.HTTPHosts, MaxPayloadBytes: cfg.MaxPayloadBytes,
		MaxBufferBytes: cfg.bufferLimit(), MaxConnections: cfg.MaxClientConnections, MaxConnectionAge: cfg.MaxConnectionAge,
	}
	s.http = httpapi.New(s.grpc.Gateway, httpConfig)
	s.inbox = httpapi.NewInbox(s.relay, s.relay.Verifies, httpConfig)
	return s, nil
}

// ReportReload records the result of reloading a file with credentials, such as the "auth file". A
// failure that lasts is part of every queue's diagnosis until a reload of that file succeeds.
func (s *Server) ReportReload(file string, failed bool) {
	if !failed {
		s.replica.Faults.Clear(api.CauseReloadFailed, file)
		return
	}
	// The error can name principals, so only the log has it. A certificate and its key may be
	// replaced one after the other, which the grace period allows for.
	s.replica.Faults.Raise(fault.Fault{
		Cause: api.CauseReloadFailed, Subject: file, Grace: fault.UsualGrace,
		Description: "The " + file + " could not be reloaded, so the previous version is still in use. The replica's log says why.",
	})
}

// Relay returns the component that runs the sources, routers, destinations and schedules in
// Config.Relay. Use it to reload that configuration and to read status. The Server starts and stops
// the relay.
func (s *Server) Relay() *relay.Relay { return s.relay }

// Run runs the server without a listener until ctx ends. It then shuts down gracefully, waiting at
// most Config.DrainTimeout for work in progress, and returns nil. Run returns an error if the
// Server has already been started or if the relay (see [Server.Relay]) fails to start.
func (s *Server) Run(ctx context.Context) error { return s.ServeListeners(ctx, Listeners{}) }

// Serve is like Run, but also serves gRPC on lis. It returns an error if the listener fails, or
// if lis has a non-loopback address that Config.Security does not allow. Serve closes lis.
func (s *Server) Serve(ctx context.Context, lis net.Listener) error {
	return s.ServeListeners(ctx, Listeners{GRPC: lis})
}

// Listeners holds the listeners of a Server. Any may be nil. The TLS settings in Config.Security
// apply to all of them.
type Listeners struct {
	GRPC net.Listener
	// HTTP serves the HTTP/JSON API and the web console. The gRPC options passed to [New] do not
	// apply to it, so its requests bypass the application's interceptors.
	HTTP net.Listener
	// Inbox receives webhooks for the sources in Config.Relay. It uses the TLS settings in
	// Config.Security, but each source configures how its requests are authenticated.
	Inbox net.Listener
}

// ServeListeners is like Serve, but can also serve HTTP. It closes the listeners.
func (s *Server) ServeListeners(ctx context.Context, lis Listeners) error {
	var invalid error
	for _, l := range []net.Listener{lis.GRPC, lis.HTTP, lis.Inbox} {
		if l != nil {
			defer func() { _ = l.Close() }()
			invalid = cmp.Or(invalid, s.cfg.Security.CheckListener(l.Addr()))
		}
	}
	if invalid != nil {
		return fmt.Errorf("invalid Config.Security: %w", invalid)
	}
	return s.run(ctx, lis)
}

func (s *Server) run(ctx context.Context, lis Listeners) error {
	if s.started.Swap(true) {
		return errors.New("a Server can be started only once; create another with New")
	}

	var wg sync.WaitGroup
	defer wg.Wait()
	// Graceful shutdown starts when ctx ends. Background work must continue during shutdown, so it
	// uses a context that is not cancelled with ctx.
	background, stop := context.WithCancel(context.WithoutCancel(ctx))
	defer stop()
	wg.Go(func() { s.authn.Run(background) })
	wg.Go(func() { s.replica.Run(background) })
	wg.Go(func() { s.closeEnded(background) })
	defer s.local.stop()

	if err := s.relay.Start(ctx); err != nil && ctx.Err() == nil {
		return fmt.Errorf("start the relay: %w", err)
	}
	defer s.relay.Stop()
	// Report readiness only after the relay has started, because starting it can fail.
	s.checkReady(background)
	wg.Go(func() { s.watchReady(background) })

	s.local.start()
	failed := make(chan error, 3)
	if lis.Inbox != nil {
		wg.Go(func() { failed <- s.inbox.Serve(lis.Inbox) })
	}
	if lis.GRPC != nil {
		wg.Go(func() { failed <- s.grpc.Serve(lis.GRPC) })
	}
	if lis.HTTP != nil {
		s.mountConsole()
		wg.Go(func() { failed <- s.http.Serve(lis.HTTP) })
	}

	select {
	case err := <-failed:
		s.grpc.Stop()
		s.http.Stop()
		s.inbox.Stop()
		return fmt.Errorf("accept connections: %w", err)
	case <-ctx.Done():
		s.drain(background)
		return nil
	}
}

// drain shuts the server down gracefully. It stops delivering messages and gives workers time to
// report the outcome of the messages that they have claimed. It then rejects new RPCs, and aborts
// the RPCs that are still running when DrainTimeout expires.
func (s *Server) drain(ctx context.Context) {
	logger := s.cfg.Logger
	logger.InfoContext(ctx, "draining", "timeout", s.cfg.DrainTimeout.String())
	ctx, cancel := context.WithTimeout(ctx, s.cfg.DrainTimeout)
	defer cancel()

	s.setReadiness(ctx, errDraining)
	s.replica.Broker.Drain()
	var relayStopped sync.WaitGroup
	relayStopped.Go(s.relay.Stop)
	s.awaitSettlements()

	go s.limiter.CloseStalled(ctx)
	stopped := make(chan struct{})
	go func() {
		var wg sync.WaitGroup
		wg.Go(s.grpc.GracefulStop)
		wg.Go(s.local.gracefulStop)
		wg.Go(func() { s.http.GracefulStop(ctx) })
		wg.Go(func() { s.inbox.GracefulStop(ctx) })
		wg.Wait()
		close(stopped)
	}()

	select {
	case <-stopped:
	case <-ctx.Done():
		logger.WarnContext(ctx, "drain timeout reached; aborting the remaining requests")
		s.grpc.Stop()
		s.local.stop()
		<-stopped
	}

	s.http.Stop()
	s.inbox.Stop()
	relayStopped.Wait()
	s.replica.Broker.Flush(ctx)
	s.replica.FlushHistory(ctx)
	logger.InfoContext(ctx, "drained")
}

func (s *Server) awaitSettlements() {
	timeout := time.After(min(settleGrace, s.cfg.DrainTimeout*8/10))
	for s.replica.Broker.ActiveLeases() > 0 || s.replica.Broker.WaitingClaims() > 0 {
		select {
		case <-time.After(50 * time.Millisecond):
		case <-timeout:
			return
		}
	}
}
