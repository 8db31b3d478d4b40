// Command queuebox-bench compares QueueBox with other queue systems, which take turns running the
// same workload. Those that need a database share one temporary PostgreSQL server. Run the command
// with `make bench-peers`; see docs/internals/benchmarks.md.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/alecthomas/kong"

	"github.com/queuebox/queuebox/bench/cmd/queuebox-bench/drive"
	"github.com/queuebox/queuebox/bench/cmd/queuebox-bench/host"
)

type commands struct {
	Run    runCmd    `cmd:"" default:"withargs" help:"Run the benchmark (the default)."`
	Steady steadyCmd `cmd:"" help:"Run the production profile for long enough to reach retention, vacuum and checkpoints."`
	Report reportCmd `cmd:"" help:"Print a saved JSON report."`
	Drive  driveCmd  `cmd:"" hidden:"" help:"Generate load for one window."`
	Delay  delayCmd  `cmd:"" hidden:"" help:"Run the proxy that adds network latency."`
}

func main() {
	// Handle SIGHUP so that closing the terminal also stops the child processes and removes the
	// temporary files.
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	defer stop()
	var c commands
	parsed := kong.Parse(&c,
		kong.Name("queuebox-bench"),
		kong.Description("Compare QueueBox with other queues on a temporary PostgreSQL server."),
		kong.BindTo(ctx, (*context.Context)(nil)))
	err := parsed.Run()
	if ctx.Err() != nil && err != nil {
		err = errors.New("interrupted; only finished measures and samples were saved")
	}
	parsed.FatalIfErrorf(err)
}

// driveCmd is the hidden subcommand that generates load for one measurement window.
type driveCmd struct {
	Spec string `arg:"" help:"Workload specification as JSON."`
}

func (d *driveCmd) Run(ctx context.Context) error {
	var s drive.Spec
	if err := json.Unmarshal([]byte(d.Spec), &s); err != nil {
		return fmt.Errorf("spec: %w", err)
	}
	return drive.Run(ctx, s, os.Stdout)
}

type delayCmd struct {
	Listen string        `arg:"" help:"Listen address."`
	Target string        `arg:"" help:"Address to forward connections to."`
	Delay  time.Duration `arg:"" help:"Time to add to each round trip."`
}

func (d *delayCmd) Run(ctx context.Context) error {
	lis, err := new(net.ListenConfig).Listen(ctx, "tcp", d.Listen)
	if err != nil {
		return fmt.Errorf("delay proxy: %w", err)
	}
	return host.Delay(ctx, lis, d.Target, d.Delay)
}
