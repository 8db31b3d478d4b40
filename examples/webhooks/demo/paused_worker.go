package main

import (
	"context"
	"fmt"
	"path/filepath"
	"strings"
	"time"

	"github.com/queuebox/queuebox/examples/webhooks/internal/webhook"
)

// pausedWorker shows that a worker cannot complete a message after losing its claim. Workers A and
// C each claim a message and are suspended until their leases expire. Worker B then claims and
// completes both messages. Worker A uses the generated gRPC stubs and sends a late Complete, which
// the server rejects. Worker C uses the Go client, which detects the expiry and sends nothing.
func (d *demo) pausedWorker(ctx context.Context) error {
	out, err := run(ctx, d.root, filepath.Join(d.tmp, "producer"), "-server", d.address, "-queue", pausedQueue, "-event", "pull_request", "-limit", "2")
	if err != nil {
		return err
	}
	d.logf("producer: %s", out)

	// Start worker C first. Worker A does not renew its lease, so in the opposite order A's lease
	// could expire while C was starting, and C would claim A's message.
	client, err := d.startPaused(ctx, "worker-C", "-client")
	if err != nil {
		return err
	}
	stub, err := d.startPaused(ctx, "worker-A")
	if err != nil {
		return err
	}

	for _, p := range []*process{stub, client} {
		if err := pause(p.cmd.Process); err != nil {
			return fmt.Errorf("stop %s: %w", p.name, err)
		}
		d.logf("%-8s paused mid-task: SIGSTOP to pid %d", p.name, p.cmd.Process.Pid)
	}

	// Worker B receives both messages when the paused workers' leases expire.
	b, err := d.start("worker-B", d.root, func(line string) {
		if line != "ready" {
			d.logf("worker-B %s", line)
		}
	}, filepath.Join(d.tmp, "worker"), "-server", d.address, "-queue", pausedQueue, "-worker-id", "worker-B",
		"-lease", "5s", "-downstream", d.downstream.url+"/"+pausedQueue, "-counts", filepath.Join(d.tmp, "worker-B.json"))
	if err != nil {
		return err
	}
	d.logf("worker-B is waiting for messages")
	if err := d.awaitFinished(ctx, pausedQueue, 2); err != nil {
		return err
	}

	// Unblock the HTTP requests that workers A and C made to the downstream service, then resume
	// both workers.
	close(d.downstream.release)
	for _, p := range []*process{stub, client} {
		d.logf("%-8s resumed: SIGCONT", p.name)
		if err := resume(p.cmd.Process); err != nil {
			return fmt.Errorf("wake %s: %w", p.name, err)
		}
		if err := p.wait(ctx); err != nil {
			return err
		}
	}
	if err := b.stop(10 * time.Second); err != nil {
		return err
	}

	result, err := stub.await(ctx, "Complete ")
	if err != nil {
		return err
	}
	d.report.check(strings.HasPrefix(result, "Complete refused: code FailedPrecondition, reason CLAIM_LOST, cause SUPERSEDED"),
		"want worker-A's Complete to be refused, got: %s", result)
	d.report.check(!strings.Contains(client.output(), "Complete accepted"), "worker-C's stale Complete was accepted: %s", client.output())
	d.report.check(strings.Contains(client.output(), "claim lost") || strings.Contains(client.output(), "CLAIM_LOST"),
		"worker-C did not report its lost claim: %s", client.output())
	return nil
}

// startPaused starts the pausedworker program and waits until it has claimed a message and called
// the downstream service. It does not suspend the process; the caller does.
func (d *demo) startPaused(ctx context.Context, name string, args ...string) (*process, error) {
	args = append(args, "-server", d.address, "-queue", pausedQueue, "-worker-id", name, "-downstream", d.downstream.url+"/"+pausedQueue+"/held/"+name)
	p, err := d.start(name, d.root, func(line string) { d.logf("%-8s %s", name, line) }, filepath.Join(d.tmp, "pausedworker"), args...)
	if err != nil {
		return nil, err
	}
	if _, err := p.await(ctx, "claimed"); err != nil {
		return nil, err
	}
	return p, d.downstream.awaitHeld(ctx, name)
}

// expected returns the final state, number of delivery attempts and dead-letter reason code that a
// sample webhook should have in the "webhooks" queue.
func expected(delivery webhook.Delivery) (outcome string, attempts int32, code string) {
	if _, err := webhook.Parse(delivery.Event, delivery.ContentType, delivery.Body); err != nil {
		return "dead: rejected", 1, strings.SplitN(err.Error(), ":", 2)[0]
	}
	switch fails := failures[delivery.Event]; {
	case fails >= maxAttempts:
		return "dead: attempts exhausted", maxAttempts, ""
	default:
		return "completed", int32(fails) + 1, ""
	}
}
