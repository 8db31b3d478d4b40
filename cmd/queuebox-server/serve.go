package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"runtime"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"

	"github.com/queuebox/queuebox/internal/config"
	"github.com/queuebox/queuebox/internal/gctune"
	"github.com/queuebox/queuebox/server"
	"github.com/queuebox/queuebox/server/authn"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/backends"
)

type serveCmd struct {
	config.Options
}

// Run runs the server until the process receives SIGINT or SIGTERM, then shuts it down gracefully.
func (c *serveCmd) Run(a *app) error {
	hangups := catchHangups()
	if err := a.loader.Finish(&c.StorageOptions, &c.ConnectionOptions); err != nil {
		return usageError{err}
	}
	if err := a.loader.Check(&c.Options); err != nil {
		return usageError{err}
	}
	if err := checkStorage(c.Storage, c.ListenURL); err != nil {
		return usageError{err}
	}

	logger := newLogger(a.stderr, c.LogOptions)
	// Report an unusable certificate or auth file before the database is modified.
	security, err := authn.New(c.security(), logger, prometheus.NewRegistry())
	if err != nil {
		return usageError{err}
	}
	stages, err := loadRelay(c.Config)
	if err != nil {
		return usageError{err}
	}

	ctx, stop := untilSignal(logger)
	defer stop()
	tracing, stopTracing, err := startTracing(ctx, logger)
	if err != nil {
		return usageError{err}
	}
	defer stopTracing()

	gctune.Tune(gctune.Headroom)
	if c.DebugListen == "" {
		// Disable allocation sampling, which costs about 3% of CPU time with large batches. Without
		// a debug listener, the heap profile cannot be read anyway.
		runtime.MemProfileRate = 0
	}

	// Bind the ports first, so that a port conflict is reported before the database is modified.
	lis, err := listen(ctx, "listen", c.Listen)
	if err != nil {
		return err
	}
	defer func() { _ = lis.Close() }()

	var metrics, profiles net.Listener
	if !c.MetricsOff() {
		if metrics, err = listen(ctx, "metrics-listen", c.MetricsListen); err != nil {
			return err
		}
		defer func() { _ = metrics.Close() }()
	}
	if c.DebugListen != "" {
		if profiles, err = listen(ctx, "debug-listen", c.DebugListen); err != nil {
			return err
		}
		defer func() { _ = profiles.Close() }()
	}

	var inbox net.Listener
	if stages != nil && stages.HasWebhooks() {
		if inbox, err = listen(ctx, "inbox-listen", c.InboxListen); err != nil {
			return err
		}
		defer func() { _ = inbox.Close() }()
	}

	// Bind the HTTP API listener last. Its default address could otherwise occupy a port that the
	// user chose for another listener.
	api, err := c.listenHTTP(ctx, a, logger)
	if err != nil {
		return err
	}
	if api != nil {
		defer func() { _ = api.Close() }()
	}
	listeners := server.Listeners{GRPC: lis, HTTP: api, Inbox: inbox}

	location := describeStorage(c.Storage)
	https := security.TLSConfig("http/1.1")
	storageFile := newURLFile(a.loader, "storage", c.Storage, logger)
	listenFile := newURLFile(a.loader, "listen-url", c.ListenURL, logger)
	store, err := awaitStore(ctx, listenerTLS{lis: security.TLSConfig("h2"), api: https, inbox: https, metrics: nil}, storage.Config{
		URL:                   c.Storage,
		AllowUnsafeDurability: c.AllowUnsafeDurability,
		Migrate:               c.AutoMigrate,
		ListenURL:             c.ListenURL,
		CurrentURL:            storageFile.source(),
		CurrentListenURL:      listenFile.source(),
		OnRestore:             func(object string) { logger.Warn("restored a schema object", slog.String("object", object)) },
		MaxConns:              c.MaxConns,
		Logger:                logger,
	})
	if err != nil {
		if ctx.Err() != nil {
			logger.Info("interrupted while connecting to the database", slog.String("storage", location))
			return nil // a requested shutdown is not a failure
		}
		return explainStorage(c.Storage, serveSchemaHint(c.Storage, err), err)
	}
	defer closeStore(store, logger)

	cfg := c.serverConfig(store, logger)
	cfg.TracerProvider = tracing
	cfg.Relay = stages
	srv, err := server.New(cfg)
	if err != nil {
		return fmt.Errorf("server: %w", err)
	}

	go storageFile.watch(ctx, srv.ReportReload)
	go listenFile.watch(ctx, srv.ReportReload)
	go reloadOnHangup(ctx, hangups, srv.Relay(), c.Config, inbox != nil, logger)
	if err := c.banner(a, location, store, listeners, metrics).write(a.stdout, logger, c.LogFormat); err != nil {
		return fmt.Errorf("standard output: %w", err)
	}
	c.warn(logger)

	var web []webPort
	if metrics != nil {
		web = append(web, webPort{"metrics", metrics, srv.HTTP()})
	}
	if profiles != nil {
		logger.Info("serving pprof profiles", slog.String("listen", profiles.Addr().String()))
		web = append(web, webPort{"debug", profiles, profiling()})
	}
	return serve(ctx, srv, listeners, web, logger)
}

// closeTimeout keeps an unresponsive database or trace collector from blocking process exit.
const closeTimeout = 2 * time.Second

func closeStore(store storage.Store, logger *slog.Logger) {
	closed := make(chan error, 1)
	go func() { closed <- store.Close() }()
	select {
	case err := <-closed:
		if err != nil {
			logger.Warn("failed to close storage", slog.Any("error", err))
		}
	case <-time.After(closeTimeout):
		logger.Warn("timed out closing storage; exiting anyway", slog.Duration("timeout", closeTimeout))
	}
}

// serveSchemaHint returns the advice that the serve command prints for a schema mismatch. SQLite
// databases migrate automatically, so a mismatch on SQLite means the wrong file or an outdated
// binary.
func serveSchemaHint(url string, err error) string {
	if errors.Is(err, storage.ErrNoSchema) {
		return "run: queuebox-server migrate (or start with --auto-migrate)"
	}
	if backends.File(url) != "" {
		return "use another file, or run the QueueBox version that created this one"
	}
	return "run: queuebox-server migrate (or start with --auto-migrate); if the schema is newer than this binary supports, upgrade queuebox-server"
}

func listen(ctx context.Context, option, address string) (net.Listener, error) {
	var lc net.ListenConfig
	lis, err := lc.Listen(ctx, "tcp", address)
	if err != nil {
		return nil, explainListen(option, address, err)
	}
	return lis, nil
}

// listenHTTP returns the listener of the HTTP API, or nil if there is none. If --http-listen is not
// set and its default address cannot be bound, listenHTTP logs a warning and returns nil. Several
// servers can therefore run on one host without that option.
func (c *serveCmd) listenHTTP(ctx context.Context, a *app, logger *slog.Logger) (net.Listener, error) {
	if c.HTTPOff() {
		return nil, nil
	}
	lis, err := listen(ctx, "http-listen", c.HTTPListen)
	if err != nil && !a.loader.IsSet("http-listen") {
		logger.Warn("starting without the HTTP API and the console", slog.Any("error", err))
		return nil, nil
	}
	return lis, err
}

// webPort is an HTTP listener and its handler.
type webPort struct {
	name    string
	lis     net.Listener
	handler http.Handler
}

// serve runs the server until graceful shutdown finishes. The metrics and debug listeners stay
// open during shutdown so that /readyz can report that the server is not ready.
func serve(ctx context.Context, srv *server.Server, lis server.Listeners, ports []webPort, logger *slog.Logger) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	failed := make(chan error, len(ports))
	for _, port := range ports {
		web := newHTTPServer(srv.GuardHost(port.lis.Addr(), port.handler), logger)
		defer func() { _ = web.Close() }()
		go func() {
			if err := web.Serve(port.lis); !errors.Is(err, http.ErrServerClosed) {
				failed <- fmt.Errorf("%s port: %w", port.name, err)
				cancel()
			}
		}()
	}
	if err := srv.ServeListeners(ctx, lis); err != nil {
		return fmt.Errorf("serve: %w", err)
	}
	select {
	case err := <-failed:
		return err
	default:
		logger.Info("stopped")
		return nil
	}
}

// serverConfig converts the command's options to a server.Config.
func (c *serveCmd) serverConfig(store storage.Store, logger *slog.Logger) server.Config {
	registry := prometheus.NewRegistry()
	registry.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))

	cfg := server.DefaultConfig()
	cfg.Store = store
	cfg.Security = c.security()
	cfg.Logger = logger
	cfg.Registry = registry
	cfg.Version = versionText()
	cfg.CreateQueues = c.CreateQueues
	cfg.Batching = c.Batching
	cfg.MaxQueues = c.MaxQueues
	cfg.QueueDefaults = c.queueDefaults()
	cfg.MaxPayloadBytes = int64(c.MaxPayloadBytes)
	cfg.MaxStreamBytes = int64(c.MaxStreamBytes)
	cfg.MaxBufferBytes = int64(c.MaxBufferBytes)
	cfg.MaxClientConnections = c.MaxClientConnections
	cfg.HTTPHosts = c.HTTPHostNames()

	switch c.Console {
	case "read-only":
		cfg.Console = server.ConsoleReadOnly
	case "off":
		cfg.Console = server.ConsoleOff
	default:
		cfg.Console = server.ConsoleOn
	}

	cfg.MaxWait = c.MaxWait
	cfg.DrainTimeout = c.DrainTimeout
	cfg.PollInterval = c.PollInterval
	cfg.MaxWaiters = c.MaxWaiters
	cfg.PrincipalLimits.Rate = c.PrincipalRate
	cfg.PrincipalLimits.Waiters = c.PrincipalWaiters
	cfg.PrincipalLimits.Streams = c.PrincipalStreams
	cfg.PrincipalLimits.Queues = c.PrincipalQueues
	cfg.PrincipalLimits.Messages = c.PrincipalMessages
	cfg.AuditLogger = slog.New(allLevels{logger.Handler()})
	cfg.MaxConnectionAge = c.MaxConnectionAge
	cfg.QueueLabels = c.QueueLabels
	return cfg
}

func (c *serveCmd) security() authn.Config {
	return authn.Config{
		CertFile: c.TLSCert, KeyFile: c.TLSKey, ClientCAFile: c.TLSClientCA, AuthFile: c.AuthFile,
		BehindTLSProxy: c.BehindTLSProxy, Insecure: c.Insecure,
	}
}

func (c *serveCmd) queueDefaults() storage.QueueSettings {
	return storage.QueueSettings{
		DefaultLease: c.QueueLease,
		MinLease:     c.QueueMinLease,
		MaxLease:     c.QueueMaxLease,
		MaxAttempts:  int32(c.QueueMaxAttempts),
		Retry: storage.RetryPolicy{
			Min:        c.QueueRetryMin,
			Max:        c.QueueRetryMax,
			Multiplier: c.QueueRetryMultiplier,
			Jitter:     c.QueueRetryJitter,
		},
		Ordering:           storage.OrderingSkipDead,
		CompletedRetention: c.QueueCompletedRetention,
		DeadRetention:      c.QueueDeadRetention,
	}
}

func (c *serveCmd) banner(a *app, location string, store storage.Store, lis server.Listeners, metrics net.Listener) *banner {
	b := &banner{
		version:      versionText(),
		storage:      location,
		capabilities: store.Capabilities(),
		grpc:         lis.GRPC.Addr().String(),
		console:      c.Console != "off",
		security:     c.security(),
		settings:     a.loader.Settings(&c.Options),
	}
	if lis.HTTP != nil {
		b.http = lis.HTTP.Addr().String()
	}
	if lis.Inbox != nil {
		b.inbox = lis.Inbox.Addr().String()
	}
	if metrics != nil {
		b.metrics = metrics.Addr().String()
	}
	return b
}

// warn logs a warning for each risky option that is enabled.
func (c *serveCmd) warn(logger *slog.Logger) {
	if missing, _ := c.Unprotected(); c.Insecure && missing != "" {
		logger.Warn("--insecure is set: anyone on the network may be able to read and settle messages",
			slog.String("listen", c.Listen), slog.String("http_listen", c.HTTPListen), slog.String("cause", missing))
	}
	if c.MetricsExposed() {
		logger.Warn("metrics are served on a non-loopback address and expose queue names",
			slog.String("listen", c.MetricsListen))
	}
	if c.AllowUnsafeDurability {
		logger.Warn("--allow-unsafe-durability is set: acknowledged messages may be lost")
	}
}
