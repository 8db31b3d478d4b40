// Command producer enqueues the sample webhooks. It uses each webhook's ID as the idempotency key,
// so running it again creates no duplicates (E1).
package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"syscall"

	queuebox "github.com/queuebox/queuebox/client/go"
	"github.com/queuebox/queuebox/examples/webhooks/internal/webhook"
)

func main() {
	server := flag.String("server", "127.0.0.1:7420", "address of queuebox-server")
	queue := flag.String("queue", "webhooks", "queue to enqueue to")
	only := flag.String("event", "", "enqueue only this event type")
	limit := flag.Int("limit", 0, "maximum number of deliveries; 0 means all")
	flag.Parse()

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx, *server, *queue, *only, *limit)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "producer:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, server, queue, only string, limit int) error {
	client, err := queuebox.Dial(server)
	if err != nil {
		return fmt.Errorf("connect: %w", err)
	}
	defer func() { _ = client.Close() }()

	fresh := 0
	duplicates := 0
	bytes := 0
	for _, d := range webhook.Samples() {
		if only != "" && d.Event != only {
			continue
		}
		enqueued, err := client.Enqueue(ctx, queue, queuebox.NewMessage{
			Payload:        d.Body,
			ContentType:    d.ContentType,
			IdempotencyKey: d.ID,
			Attributes: map[string]string{
				webhook.AttributeEvent:    d.Event,
				webhook.AttributeDelivery: d.ID,
			},
		})
		if err != nil {
			return fmt.Errorf("enqueue %s: %w", d.ID, err)
		}

		if enqueued.Duplicate {
			duplicates++
		} else {
			fresh++
		}
		bytes += len(d.Body)
		if limit > 0 && fresh+duplicates == limit {
			break
		}
	}

	fmt.Fprintf(os.Stdout, "%d deliveries, %d bytes: %d new, %d duplicates\n", fresh+duplicates, bytes, fresh, duplicates)
	return nil
}
