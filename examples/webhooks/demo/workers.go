package main

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// workerProcess is a running worker. On exit, it writes its completion counts to the file named by
// the counts field.
type workerProcess struct {
	*process
	counts string
}

// process starts the workers, runs the producer twice and waits until every message is completed or
// dead. It then stops the workers and adds their completion counts to the report.
func (d *demo) process(ctx context.Context) error {
	// Start the workers before the producer, so that every worker receives some messages.
	workers, err := d.startWorkers(ctx)
	if err != nil {
		return err
	}

	for i, when := range []string{"first", "second"} {
		out, err := run(ctx, d.root, filepath.Join(d.tmp, "producer"), "-server", d.address, "-queue", queue)
		if err != nil {
			return err
		}
		d.logf("producer, %s run: %s", when, out)
		want := fmt.Sprintf("%d new, 0 duplicates", len(d.deliveries))
		if i == 1 {
			want = fmt.Sprintf("0 new, %d duplicates", len(d.deliveries))
		}
		d.report.check(strings.HasSuffix(out, want), "%s producer run: want %s, got %q", when, want, out)
	}

	if err := d.awaitFinished(ctx, queue, len(d.deliveries)); err != nil {
		return err
	}

	for _, c := range workers {
		if err := c.stop(10 * time.Second); err != nil {
			return err
		}

		body, err := os.ReadFile(c.counts)
		if err != nil {
			return fmt.Errorf("read counts from %s: %w", c.name, err)
		}
		counts := map[string]int{}
		if err := json.Unmarshal(body, &counts); err != nil {
			return fmt.Errorf("read counts from %s: %w", c.name, err)
		}
		n := d.report.count(c.name, counts)
		d.logf("%s stopped after %d completed deliveries", c.name, n)
	}
	return nil
}

// startWorkers starts the Go worker and, if available, the Python worker.
func (d *demo) startWorkers(ctx context.Context) ([]workerProcess, error) {
	type command struct {
		name string
		args []string
	}
	commands := []command{{"go-worker", []string{filepath.Join(d.tmp, "worker"), "-concurrency", "3"}}}
	if d.python != "" {
		commands = append(commands, command{"python-worker", []string{d.python, "-B", filepath.Join(d.root, "examples", "webhooks", "worker.py")}})
	}

	workers := make([]workerProcess, 0, len(commands))
	for _, c := range commands {
		counts := filepath.Join(d.tmp, c.name+".json")
		args := slices.Concat(c.args[1:], []string{
			"--server", d.address, "--queue", queue, "--worker-id", c.name,
			"--downstream", d.downstream.url + "/" + queue, "--counts", counts,
		})
		p, err := d.start(c.name, d.root, d.show(c.name), c.args[0], args...)
		if err != nil {
			return nil, err
		}
		workers = append(workers, workerProcess{p, counts})
	}

	for _, c := range workers {
		if _, err := c.await(ctx, "ready"); err != nil {
			return nil, err
		}
		d.logf("%s started, pid %d", c.name, c.cmd.Process.Pid)
	}
	return workers, nil
}

// show returns a callback that prints a worker's failures, or all its output with -v.
func (d *demo) show(name string) func(string) {
	return func(line string) {
		// Hide the Go client's warning, which repeats the line that the handler has just printed.
		repeated := strings.Contains(line, "WARN handler failed")
		if d.verbose || (!strings.HasPrefix(line, "completed") && line != "ready" && !repeated) {
			d.logf("%-13s %s", name, line)
		}
	}
}

// awaitFinished prints progress until n messages in the queue are completed or dead.
func (d *demo) awaitFinished(ctx context.Context, name string, n int) error {
	ticker := time.NewTicker(200 * time.Millisecond)
	defer ticker.Stop()
	last := -1
	for {
		all, err := d.messages(ctx, name)
		if err != nil {
			return err
		}
		finished := 0
		for _, m := range all {
			if s := m.GetState(); s == queueboxv1.MessageState_MESSAGE_STATE_COMPLETED || s == queueboxv1.MessageState_MESSAGE_STATE_DEAD {
				finished++
			}
		}
		if finished != last {
			d.logf("%d of %d finished", finished, n)
			last = finished
		}
		if finished >= n {
			return nil
		}
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return fmt.Errorf("only %d of %d messages in queue %s finished: %w", finished, n, name, ctx.Err())
		}
	}
}

// messages lists a queue's messages, oldest first. The demo has few enough messages for one
// ListMessages call.
func (d *demo) messages(ctx context.Context, name string) ([]*queueboxv1.Message, error) {
	page, err := d.admin.ListMessages(ctx, &queueboxv1.ListMessagesRequest{Queue: name, PageSize: 1000})
	if err != nil {
		return nil, fmt.Errorf("list messages in %s: %w", name, err)
	}
	all := page.GetMessages()
	slices.Reverse(all)
	return all, nil
}

// freeAddress returns a currently unused loopback address.
func freeAddress(ctx context.Context) (string, error) {
	listener, err := (&net.ListenConfig{}).Listen(ctx, "tcp", "127.0.0.1:0")
	if err != nil {
		return "", fmt.Errorf("find a free port: %w", err)
	}
	address := listener.Addr().String()
	return address, listener.Close()
}
