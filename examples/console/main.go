// Command console runs a server with sample traffic, so that you can try the web console. It uses a
// temporary SQLite file, which it removes when you press Ctrl-C.
//
//	go run ./examples/console [-http 127.0.0.1:8080]
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"

	"golang.org/x/sync/errgroup"

	"github.com/queuebox/queuebox/server"
	"github.com/queuebox/queuebox/storage/sqlite"
)

const instructions = `Console: http://%s/
CLI:     QUEUEBOX_SERVER=%s queuebox-server queues list

Problems appear on the overview within 30 seconds. Things to try:

  invoices        is paused. Resume it and watch the backlog drain.
  ledger          has a hung handler that blocks an ordering key. Revoke its claim.
  report-exports  has no workers. Find the misspelled queue name on the Workers page.
  sms             is rate-limited. Raise the limit.
  webhooks        is diagnosed as failing after a minute. Open a timeline, or redrive a group.
  reminders       has delayed messages. Run one now.

Press Ctrl-C to stop.
`

func main() {
	httpAddress := flag.String("http", "", "loopback `address` of the console (default 127.0.0.1:7422, or a free port)")
	grpcAddress := flag.String("grpc", "", "loopback `address` of the gRPC API (default 127.0.0.1:7420, or a free port)")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	var lis server.Listeners
	var err error
	if lis.GRPC, err = listen(ctx, *grpcAddress, "127.0.0.1:7420"); err == nil {
		lis.HTTP, err = listen(ctx, *httpAddress, "127.0.0.1:7422")
	}
	if err == nil {
		err = run(ctx, os.Stdout, lis)
	}
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "demo:", err)
		os.Exit(1)
	}
}

// listen listens on address. If address is empty, it tries the preferred address and then any free
// port.
func listen(ctx context.Context, address, preferred string) (net.Listener, error) {
	var config net.ListenConfig
	if address == "" {
		if lis, err := config.Listen(ctx, "tcp", preferred); err == nil {
			return lis, nil
		}
		address = "127.0.0.1:0"
	}
	return config.Listen(ctx, "tcp", address)
}

// run serves the sample queues until ctx ends.
func run(ctx context.Context, out io.Writer, lis server.Listeners) (err error) {
	dir, err := os.MkdirTemp("", "queuebox-demo-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()

	store, err := sqlite.Open(ctx, sqlite.Config{Path: filepath.Join(dir, "queuebox.db")})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, store.Close()) }()

	config := server.DefaultConfig()
	config.Store = store
	config.Logger = slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelError}))
	s, err := server.New(config) //nolint:contextcheck // each request has its own context
	if err != nil {
		return err
	}

	// The server stops last, so that the workers can release their claims.
	serving, stopServer := context.WithCancel(context.WithoutCancel(ctx))
	defer stopServer()
	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error { return s.ServeListeners(serving, lis) })
	group.Go(func() error {
		defer stopServer()
		return runTraffic(ctx, lis.GRPC.Addr().String(), func() { fmt.Fprintf(out, instructions, lis.HTTP.Addr(), lis.GRPC.Addr()) })
	})
	return group.Wait()
}
