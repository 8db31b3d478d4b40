// Command demo starts a server on a temporary SQLite file and processes sample webhooks. It shows
// deduplication, retries and dead letters. It also shows that a paused worker cannot complete a
// message after its lease has expired. It verifies every outcome and cleans up afterward.
//
//	go run ./examples/webhooks/demo
//
// Only Go is required. A Python worker also runs if the Python SDK is installed; see ../README.md.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/queuebox/queuebox/examples/webhooks/internal/webhook"
	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

const (
	queue       = "webhooks"
	pausedQueue = "webhooks-paused"
	maxAttempts = 4
	// timeout limits the demo's running time, not counting the time to build its programs.
	timeout = 55 * time.Second
)

func main() {
	verbose := flag.Bool("v", false, "show all worker output")
	binary := flag.String("server", "", "path of a queuebox-server to run instead of building one")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	d := &demo{verbose: *verbose, binary: *binary}
	d.resetClock()
	err := d.run(ctx)
	stop()
	if err != nil {
		fmt.Fprintf(os.Stderr, "\ndemo: %v\n", err)
		os.Exit(1)
	}
}

// demo holds the state of one run.
type demo struct {
	begin   time.Time
	verbose bool
	binary  string // path to queuebox-server

	root   string // repository root
	tmp    string
	python string // interpreter that can import queuebox, or ""

	address    string
	admin      queueboxv1.AdminServiceClient
	downstream *downstream
	deliveries []webhook.Delivery
	report     report

	logMu   sync.Mutex
	started []*process
}

// resetClock restarts the elapsed time shown on progress lines.
func (d *demo) resetClock() { d.begin = time.Now() } //nolint:forbidigo // for display only

// logf prints a progress line with the elapsed time.
func (d *demo) logf(format string, args ...any) {
	d.logMu.Lock()
	defer d.logMu.Unlock()
	fmt.Fprintf(os.Stdout, "%5.1fs  %s\n", time.Since(d.begin).Seconds(), fmt.Sprintf(format, args...))
}

// title prints a heading.
func (d *demo) title(format string, args ...any) {
	d.logMu.Lock()
	defer d.logMu.Unlock()
	fmt.Fprintf(os.Stdout, "\n== %s\n", fmt.Sprintf(format, args...))
}

func (d *demo) run(ctx context.Context) (err error) {
	d.tmp, err = os.MkdirTemp("", "queuebox-demo-")
	if err != nil {
		return fmt.Errorf("create temporary directory: %w", err)
	}
	defer func() { err = errors.Join(err, os.RemoveAll(d.tmp)) }()
	// Deferred calls run in reverse, so the server stops before its database is removed.
	defer func() { err = errors.Join(err, d.stopAll()) }()

	d.title("Build")
	if err := d.build(ctx); err != nil {
		return err
	}
	d.logf("built")
	d.resetClock()
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	d.title("Start a server on an empty SQLite file")
	conn, err := d.serve(ctx)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()
	d.downstream, err = startDownstream(ctx)
	if err != nil {
		return err
	}
	defer d.downstream.close()

	d.title("Enqueue and process webhooks")
	if err := d.process(ctx); err != nil {
		return err
	}

	d.title("Pause two workers past their leases")
	if err := d.pausedWorker(ctx); err != nil {
		return err
	}

	d.title("Message outcomes")
	if err := d.printMessages(ctx); err != nil {
		return err
	}

	return d.report.finish(d)
}

// build compiles the demo's programs and locates Python.
func (d *demo) build(ctx context.Context) error {
	mod, err := run(ctx, ".", "go", "env", "GOMOD")
	if err != nil {
		return fmt.Errorf("find the repository: %w", err)
	}
	d.root = filepath.Dir(mod)
	d.deliveries = webhook.Samples()
	d.logf("go build: server, producer, workers")
	build := []string{
		// Omitting debug symbols speeds up linking.
		"build", "-buildvcs=false", "-ldflags=-s -w", "-o", d.tmp + string(filepath.Separator),
		"./examples/webhooks/producer", "./examples/webhooks/worker", "./examples/webhooks/pausedworker",
	}
	if d.binary == "" {
		d.binary = filepath.Join(d.tmp, "queuebox-server")
		build = append(build, "./cmd/queuebox-server")
	}
	if _, err = run(ctx, d.root, "go", build...); err != nil {
		return fmt.Errorf("build: %w", err)
	}
	return d.findPython(ctx)
}

// findPython selects the first interpreter that can import the SDK.
func (d *demo) findPython(ctx context.Context) error {
	candidates := []string{"python3", "/usr/bin/python3"}
	if chosen := os.Getenv("QUEUEBOX_DEMO_PYTHON"); chosen != "" {
		candidates = []string{chosen}
	}
	for _, candidate := range candidates {
		path, err := exec.LookPath(candidate)
		if err != nil {
			continue
		}
		_, err = run(ctx, d.root, path, "-B", "-c", "from queuebox import Worker")
		if err == nil {
			d.python = path
			d.logf("Python worker: %s", path)
			return nil
		}
	}
	const advice = "python3 cannot import the SDK (pip install ./client/python)"
	if os.Getenv("QUEUEBOX_DEMO_REQUIRE_PYTHON") == "1" {
		return errors.New(advice)
	}
	d.logf("skipping the Python worker: %s", advice)
	return nil
}

// serve starts the server on a free port and creates the two queues.
func (d *demo) serve(ctx context.Context) (*grpc.ClientConn, error) {
	var err error
	if d.address, err = freeAddress(ctx); err != nil {
		return nil, err
	}
	server, err := d.start("server", d.tmp, func(string) {}, d.binary, "serve",
		"--listen", d.address, "--http-listen", "off", "--metrics-listen", "off", "--storage", "sqlite://"+filepath.Join(d.tmp, "queuebox.db"))
	if err != nil {
		return nil, err
	}

	conn, err := grpc.NewClient(d.address, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		return nil, fmt.Errorf("connect: %w", err)
	}
	d.admin = queueboxv1.NewAdminServiceClient(conn)

	info, err := d.serverInfo(ctx, server)
	if err != nil {
		return conn, err
	}
	d.logf("queuebox-server %s on %s, storage %s", info.GetVersion(), d.address, info.GetStorage())

	retry := &queueboxv1.RetryPolicy{MinBackoffMs: new(int64(200)), MaxBackoffMs: new(int64(1000)), Multiplier: new(float64(2)), Jitter: new(0.2)}
	for _, q := range []*queueboxv1.Queue{
		{Queue: queue, DefaultLeaseMs: new(int64(10_000)), MaxAttempts: new(int32(maxAttempts)), RetryPolicy: retry},
		{Queue: pausedQueue, DefaultLeaseMs: new(int64(1500)), MinLeaseMs: new(int64(500)), MaxAttempts: new(int32(maxAttempts)), RetryPolicy: retry},
	} {
		if _, err := d.admin.CreateQueue(ctx, &queueboxv1.CreateQueueRequest{Queue: q}); err != nil {
			return conn, fmt.Errorf("create queue %s: %w", q.GetQueue(), err)
		}
	}
	d.logf("created queues %s and %s: at most %d attempts, retry backoff 0.2 s to 1 s", queue, pausedQueue, maxAttempts)
	return conn, nil
}

// serverInfo waits for the server to respond to GetServerInfo. It returns an error if the server
// exits first or does not respond within 20 seconds.
func (d *demo) serverInfo(ctx context.Context, server *process) (*queueboxv1.GetServerInfoResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	go func() {
		select {
		case <-server.exited:
			cancel()
		case <-ctx.Done():
		}
	}()
	info, err := d.admin.GetServerInfo(ctx, &queueboxv1.GetServerInfoRequest{}, grpc.WaitForReady(true))
	if err != nil {
		return nil, fmt.Errorf("server did not start: %w\n%s", err, server.output())
	}
	return info, nil
}

// start launches a child process and records it so that stopAll can stop it.
func (d *demo) start(name, dir string, show func(string), path string, args ...string) (*process, error) {
	p, err := start(name, dir, show, path, args...)
	if err != nil {
		return nil, err
	}
	d.started = append(d.started, p)
	return p, nil
}

// stopAll stops the remaining child processes in reverse start order.
func (d *demo) stopAll() error {
	var errs []error
	for _, p := range slices.Backward(d.started) {
		select {
		case <-p.exited:
		default:
			errs = append(errs, p.stop(10*time.Second))
		}
	}
	d.started = nil
	return errors.Join(errs...)
}
