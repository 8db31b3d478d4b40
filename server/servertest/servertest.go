// Package servertest runs a real QueueBox server inside a test process:
//
//	client := servertest.NewClient(t)
//
// To test a handler without a server, use the client's queueboxtest package.
package servertest

import (
	"context"
	"log/slog"
	"net"
	"path/filepath"
	"sync"
	"testing"
	"time"

	queuebox "github.com/queuebox/queuebox/client/go"
	"github.com/queuebox/queuebox/server"
	"github.com/queuebox/queuebox/storage/sqlite"
)

// AnyPort selects a free loopback port.
const AnyPort = "127.0.0.1:0"

// NewClient starts a server on a temporary SQLite database and returns an in-memory client for it.
// The server and the client are closed when the test ends. By default, queues use a retry backoff of
// at most 10 ms. The client logs to the test's output, and its request timeout is one minute, which
// tolerates a busy machine.
func NewClient(tb testing.TB, opts ...queuebox.Option) *queuebox.Client {
	tb.Helper()
	config := server.DefaultConfig()
	config.DrainTimeout = time.Second
	config.QueueDefaults.Retry.Min = 10 * time.Millisecond
	config.QueueDefaults.Retry.Max = 10 * time.Millisecond
	s := newServer(tb, config)
	start(tb, s.Run)
	logger := queuebox.WithLogger(slog.New(slog.NewTextHandler(tb.Output(), nil)))
	client, err := s.Client(append([]queuebox.Option{logger, queuebox.WithRequestTimeout(time.Minute)}, opts...)...)
	check(tb, err)
	tb.Cleanup(func() { check(tb, client.Close()) })
	return client
}

// RunWorker runs w in the background until the test ends. The test fails if Run returns an error.
func RunWorker(tb testing.TB, w *queuebox.Worker) {
	tb.Helper()
	var wg sync.WaitGroup
	wg.Go(func() {
		if err := w.Run(tb.Context()); err != nil {
			tb.Errorf("servertest: %v", err)
		}
	})
	tb.Cleanup(wg.Wait)
}

// Serve starts a server on the given address, usually [AnyPort], and returns the bound address. If
// config.Store is nil, the server uses a temporary SQLite database. The stop function drains the
// server and waits for it to exit; it also runs when the test ends.
func Serve(tb testing.TB, config server.Config, at string) (addr string, stop func()) {
	tb.Helper()
	s := newServer(tb, config)
	lis, err := new(net.ListenConfig).Listen(tb.Context(), "tcp", at)
	check(tb, err)
	return lis.Addr().String(), start(tb, func(ctx context.Context) error { return s.Serve(ctx, lis) })
}

func newServer(tb testing.TB, config server.Config) *server.Server {
	tb.Helper()
	if config.Store == nil {
		store, err := sqlite.Open(tb.Context(), sqlite.Config{Path: filepath.Join(tb.TempDir(), "queuebox.db")})
		check(tb, err)
		tb.Cleanup(func() { check(tb, store.Close()) })
		config.Store = store
	}
	s, err := server.New(config)
	check(tb, err)
	return s
}

// start calls run in the background until stop is called or the test ends.
func start(tb testing.TB, run func(context.Context) error) (stop func()) {
	tb.Helper()
	// tb.Context is canceled before cleanup functions run, and they may still need the server.
	ctx, cancel := context.WithCancel(context.WithoutCancel(tb.Context()))
	ended := make(chan error, 1)
	go func() { ended <- run(ctx) }()
	stop = sync.OnceFunc(func() {
		cancel()
		check(tb, <-ended)
	})
	tb.Cleanup(stop)
	return stop
}

func check(tb testing.TB, err error) {
	tb.Helper()
	if err != nil {
		tb.Fatalf("servertest: %v", err)
	}
}
