// Command worker forwards webhooks to a downstream service using the Go client. It retries failed
// requests, dead-letters invalid payloads and counts its completions.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"

	queuebox "github.com/queuebox/queuebox/client/go"
	"github.com/queuebox/queuebox/examples/webhooks/internal/webhook"
)

func main() {
	var o options
	flag.StringVar(&o.server, "server", "127.0.0.1:7420", "address of queuebox-server")
	flag.StringVar(&o.queue, "queue", "webhooks", "queue to consume")
	flag.StringVar(&o.workerID, "worker-id", "go-worker", "name of this worker")
	flag.StringVar(&o.downstream, "downstream", "", "URL that each delivery is posted to")
	flag.StringVar(&o.counts, "counts", "", "file to write completion counts to on exit")
	flag.DurationVar(&o.lease, "lease", 10*time.Second, "lease duration; renewed automatically")
	flag.IntVar(&o.concurrency, "concurrency", 4, "number of concurrent handlers")
	flag.Parse()

	// On a signal, the worker stops claiming and gives running handlers time to finish.
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx, o, os.Stdout)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "worker:", err)
		os.Exit(1)
	}
}

type options struct {
	server, queue, workerID, downstream, counts string
	lease                                       time.Duration
	concurrency                                 int
}

func run(ctx context.Context, o options, out io.Writer) error {
	client, err := queuebox.Dial(o.server)
	if err != nil {
		return fmt.Errorf("connect: %w", err)
	}
	defer func() { _ = client.Close() }()

	p := &processor{
		downstream: webhook.Downstream{URL: o.downstream, Client: &http.Client{Timeout: 30 * time.Second}},
		out:        out,
		completed:  map[string]int{},
	}
	worker := queuebox.NewWorker(client, queuebox.WorkerConfig{
		WorkerID:    o.workerID,
		Concurrency: o.concurrency,
		Lease:       o.lease,
		StopTimeout: 5 * time.Second,
	})
	queuebox.NewQueue[[]byte](client, o.queue).WithCodec(queuebox.RawCodec{}).Handle(worker, func(ctx context.Context, job *queuebox.Job[[]byte]) error {
		return p.handle(ctx, job.Handle)
	})
	fmt.Fprintln(out, "ready")
	if err := worker.Run(ctx); err != nil && !errors.Is(err, context.Canceled) {
		return fmt.Errorf("work: %w", err)
	}
	return p.save(o.counts)
}

// processor handles webhook messages and counts those that it completes.
type processor struct {
	downstream webhook.Downstream
	out        io.Writer

	mu        sync.Mutex
	completed map[string]int // number of completions per "<event> <repository>" string
}

// handle processes one webhook. It calls Complete explicitly, instead of just returning nil, so
// that it can count only the completions that the server accepted.
func (p *processor) handle(ctx context.Context, h *queuebox.Handle) error {
	m := h.Message()
	event, err := webhook.Parse(m.Attributes[webhook.AttributeEvent], m.ContentType, m.Payload)
	if reject, ok := errors.AsType[*webhook.RejectError](err); ok {
		p.logf("dead-letter %s: %s", m.Attributes[webhook.AttributeEvent], reject)
		return queuebox.Reject(reject.Code, reject)
	}
	if err := p.downstream.Post(ctx, m.IdempotencyKey, event.Name, m.Payload); err != nil {
		p.logf("retry %s %s, attempt %d: %v", event.Name, event.Repository, m.Attempt, err)
		return err
	}
	if _, err := h.Complete(ctx); err != nil {
		// Do not count the message. If the claim was lost, whichever worker later completes the
		// message will count it.
		p.logf("not completed %s %s, attempt %d: %v", event.Name, event.Repository, m.Attempt, err)
		return err
	}
	p.logf("completed %s, %s %s, attempt %d", m.ID, event.Name, event.Repository, m.Attempt)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.completed[event.Name+" "+event.Repository]++
	return nil
}

func (p *processor) logf(format string, args ...any) {
	p.mu.Lock()
	defer p.mu.Unlock()
	fmt.Fprintf(p.out, format+"\n", args...)
}

// save writes the completion counts to file as JSON.
func (p *processor) save(file string) error {
	if file == "" {
		return nil
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	body, err := json.Marshal(p.completed)
	if err != nil {
		return fmt.Errorf("encode the counts: %w", err)
	}
	if err := os.WriteFile(file, body, 0o600); err != nil {
		return fmt.Errorf("save the counts: %w", err)
	}
	return nil
}
