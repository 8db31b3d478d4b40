package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"time"

	"github.com/queuebox/queuebox/bench/cmd/queuebox-bench/drive"
	"github.com/queuebox/queuebox/bench/cmd/queuebox-bench/host"
	"github.com/queuebox/queuebox/bench/cmd/queuebox-bench/report"
)

// sdkWorker controls a worker process whose handler does nothing. The process has its own database
// and stays alive for the whole benchmark. In each round, it drains a newly filled queue.
//
// The process's last two arguments are the concurrency and the number of messages per round. It
// prints "handled" for the first and the last message of each round. When it reads the line "heap",
// it collects garbage and prints its live heap size in bytes, or 0 if that is unknown.
type sdkWorker struct {
	session *session
	name    string
	backlog int

	system   system
	instance instance
	process  *host.Process
	input    io.Writer
	output   *bufio.Scanner
}

func (w *sdkWorker) start(ctx context.Context, command []string) error {
	s := w.session
	w.system, w.instance.database = s.systems()["queuebox"], strings.ReplaceAll(w.name, "-", "_")
	if w.name == pgBoss {
		w.system = s.systems()["pgboss"]
	}
	if err := w.system.prepare(ctx, &w.instance); err != nil {
		return err
	}
	if err := w.system.start(ctx, &w.instance); err != nil {
		return err
	}
	if err := w.queue(ctx, "create"); err != nil {
		return err
	}
	cmd := exec.Command(command[0], command[1:]...)
	cmd.Env = append(os.Environ(), "QUEUEBOX_SERVER="+w.instance.address, "DATABASE_URL="+s.postgres.URL(w.instance.database))
	input, inputErr := cmd.StdinPipe()
	output, outputErr := cmd.StdoutPipe()
	err := errors.Join(inputErr, outputErr)
	if err != nil {
		return err
	}
	w.input, w.output = input, bufio.NewScanner(output)
	w.process, err = host.Start("worker", cmd)
	return err
}

func (w *sdkWorker) stop() {
	w.process.Stop(syscall.SIGKILL, 0)
	w.system.stop(&w.instance)
}

// queue applies the action "create", "pause" or "resume" to the queue. pg-boss cannot pause a
// queue, so its worker stops after each round and starts again when it reads the line "resume".
func (w *sdkWorker) queue(ctx context.Context, action string) (err error) {
	if w.name != pgBoss {
		return execute(ctx, w.session.server, "queues", action, "bench", "--server="+w.instance.address)
	}
	if action == "resume" {
		_, err = fmt.Fprintln(w.input, action)
	}
	return err
}

// scan parses the worker's next line of output. It kills a worker that hangs.
func (w *sdkWorker) scan(ctx context.Context, format string, into ...any) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute+time.Duration(w.backlog)*5*time.Millisecond)
	defer cancel()
	defer context.AfterFunc(ctx, func() { w.process.Stop(syscall.SIGKILL, 0) })()
	if !w.output.Scan() {
		<-w.process.Exited()
		return errors.Join(errors.New("the worker did not finish the round"), ctx.Err(), w.process.Err())
	}
	if _, err := fmt.Sscanf(w.output.Text(), format, into...); err != nil {
		return fmt.Errorf("unexpected worker output %q: %w", w.output.Text(), err)
	}
	return nil
}

// fill pauses the queue and enqueues one round's messages.
func (w *sdkWorker) fill(ctx context.Context) error {
	s := w.session
	if err := w.queue(ctx, "pause"); err != nil {
		return err
	}
	spec := drive.Spec{
		Load: "queuebox-worker-json", Do: drive.Fill, Queue: "bench", Payload: 100, Count: w.backlog,
		Server: w.instance.address, Database: s.postgres.URL(w.instance.database),
	}
	if w.name == pgBoss {
		spec.Load = "pg-boss-1000"
	}
	if _, err := s.window(ctx, s.command(w.system), spec, &w.instance); err != nil {
		return err
	}
	return s.postgres.Exec(ctx, w.instance.database, "ANALYZE")
}

// round enqueues a backlog and measures how fast the worker drains it. Rounds are numbered from 0.
func (w *sdkWorker) round(ctx context.Context, round int) (*report.Window, error) {
	if err := w.fill(ctx); err != nil {
		return nil, err
	}
	cpuBefore, err := host.CPU(w.process.ID())
	if err != nil {
		w.process.Stop(syscall.SIGKILL, 0) // Err may be called only after the process has exited
		return nil, errors.Join(err, w.process.Err())
	}
	before, err := w.session.costs(ctx, &w.instance)
	if err != nil {
		return nil, err
	}
	// Resume the queue in a goroutine. The worker can handle its first message before the resume
	// command exits, and timing must start at that message.
	resumed := make(chan error, 1)
	go func() { resumed <- w.queue(ctx, "resume") }()
	err = w.scan(ctx, "handled")
	first := time.Now()
	if err := errors.Join(<-resumed, err); err != nil {
		return nil, err
	}
	if err := w.scan(ctx, "handled"); err != nil {
		return nil, err
	}
	result := &report.Window{Round: round, Result: drive.Result{Messages: int64(w.backlog), Seconds: time.Since(first).Seconds()}}
	after, err := w.session.costs(ctx, &w.instance)
	if err != nil {
		return nil, err
	}
	result.ServerCPU, result.DatabaseCPU = between(before.server, after.server), between(before.database, after.database)
	if err := w.awaitCompleted(ctx, (round+1)*w.backlog); err != nil {
		return nil, err
	}
	cpuAfter, cpuErr := host.CPU(w.process.ID())
	resident, residentErr := host.Resident(w.process.ID())
	result.ClientCPU, result.Resident = (cpuAfter - cpuBefore).Seconds(), resident
	_, err = fmt.Fprintln(w.input, "heap")
	if err := errors.Join(cpuErr, residentErr, err, w.scan(ctx, "%f", &result.Heap)); err != nil {
		return nil, err
	}
	// Vacuum now, so that autovacuum does not slow down the next worker.
	return result, w.session.postgres.Exec(ctx, w.instance.database, "VACUUM ANALYZE")
}

// awaitCompleted waits until the database holds exactly want completed messages.
func (w *sdkWorker) awaitCompleted(ctx context.Context, want int) error {
	query, completed := "SELECT count(*) FROM queuebox.completed", 0
	if w.name == pgBoss {
		query = "SELECT count(*) FROM pgboss.job WHERE name = 'bench' AND state = 'completed'"
	}
	var queryErr error
	err := w.process.WaitUntil(ctx, func(ctx context.Context) bool {
		queryErr = w.session.postgres.Query(ctx, w.instance.database, query, &completed)
		return queryErr != nil || completed == want
	})
	if err := errors.Join(queryErr, err); err != nil {
		return fmt.Errorf("%d of %d messages are completed: %w", completed, want, err)
	}
	return nil
}
