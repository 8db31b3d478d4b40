// Command tenants runs three applications that combine ordering keys, groups and batches, and a job
// that resumes from a checkpoint. Its server uses a temporary SQLite file.
//
//	go run ./examples/tenants
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"

	"golang.org/x/sync/errgroup"

	queuebox "github.com/queuebox/queuebox/client/go"
	"github.com/queuebox/queuebox/server"
	"github.com/queuebox/queuebox/storage/sqlite"
)

// workerVariable holds the server's address in the child process that the demo kills.
const workerVariable = "TENANTS_DEMO_WORKER"

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	var err error
	if address := os.Getenv(workerVariable); address != "" {
		err = runDoomedWorker(ctx, address)
	} else {
		err = run(ctx, os.Stdout)
	}
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "demo:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, out io.Writer) (err error) {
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
	config.Logger = errorLogger()
	s, err := server.New(config) //nolint:contextcheck // each request has its own context
	if err != nil {
		return err
	}

	lis, err := new(net.ListenConfig).Listen(ctx, "tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}

	return during(ctx, func(ctx context.Context) error { return s.Serve(ctx, lis) }, func(ctx context.Context) error {
		client, err := queuebox.Dial(lis.Addr().String(), queuebox.WithLogger(errorLogger()))
		if err != nil {
			return err
		}
		defer func() { _ = client.Close() }()

		d := demo{client: client, address: lis.Addr().String(), out: out}
		for _, step := range []func(context.Context) error{d.imports, d.webhooks, d.pipeline, d.resume} {
			if err := step(ctx); err != nil {
				return err
			}
		}
		return nil
	})
}

// demo holds what the applications share.
type demo struct {
	client  *queuebox.Client
	address string
	out     io.Writer
}

// newWorker returns a worker that does not log the failures that the applications stage.
func (d demo) newWorker(concurrency int) *queuebox.Worker {
	return queuebox.NewWorker(d.client, queuebox.WorkerConfig{Concurrency: concurrency, Logger: slog.New(slog.DiscardHandler)})
}

// during runs service until f has returned. If service fails, f is cancelled.
func during(ctx context.Context, service, f func(context.Context) error) error {
	serving, stop := context.WithCancel(context.WithoutCancel(ctx))
	defer stop()
	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error { return service(serving) })
	group.Go(func() error {
		defer stop()
		return f(ctx)
	})
	return group.Wait()
}

func errorLogger() *slog.Logger {
	return slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelError}))
}
