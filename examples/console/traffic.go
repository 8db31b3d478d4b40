package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"time"

	"golang.org/x/sync/errgroup"

	queuebox "github.com/queuebox/queuebox/client/go"
	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

const (
	// tick is the interval between a producer's batches.
	tick = 250 * time.Millisecond
	// A producer stops enqueuing while its queue has at least maxBacklog messages waiting.
	maxBacklog = 500
)

// runTraffic creates and fills the sample queues and calls ready. It then runs their producers and
// workers until ctx ends.
func runTraffic(ctx context.Context, address string, ready func()) error {
	// Discard the client's log, because the sample handlers fail on purpose.
	quiet := queuebox.WithLogger(slog.New(slog.DiscardHandler))
	client, err := queuebox.Dial(address, quiet)
	if err != nil {
		return err
	}
	defer func() { _ = client.Close() }()

	queues := samples()
	for _, s := range queues {
		if err := s.create(ctx, client); err != nil && ctx.Err() == nil {
			return fmt.Errorf("create queue %s: %w", s.settings.GetQueue(), err)
		}
	}
	ready()

	group, ctx := errgroup.WithContext(ctx)
	for _, s := range queues {
		group.Go(func() error { s.produce(ctx, client); return nil })
		for _, id := range s.workers {
			group.Go(func() error {
				// Each worker has its own connection, as a separate process would.
				client, err := queuebox.Dial(address, quiet)
				if err != nil {
					return err
				}
				defer func() { _ = client.Close() }()

				worker := queuebox.NewWorker(client, queuebox.WorkerConfig{
					WorkerID: id, Concurrency: 4, HandlerTimeout: queuebox.NoTimeout, StopTimeout: 100 * time.Millisecond,
				})
				queuebox.NewResultQueue[object, object](client, cmp.Or(s.workerQueue, s.settings.GetQueue())).Handle(worker, s.handle)
				// Ignore ErrStopped. It means only that a handler was still running at shutdown.
				if err := worker.Run(ctx); !errors.Is(err, queuebox.ErrStopped) {
					return err
				}
				return nil
			})
		}
	}
	return group.Wait()
}

// create creates the queue and enqueues its initial backlog.
func (s *sample) create(ctx context.Context, client *queuebox.Client) error {
	admin := queueboxv1.NewAdminServiceClient(client.Conn())
	// Short retention keeps the database small.
	s.settings.CompletedRetentionMs = new((10 * time.Minute).Milliseconds())
	s.settings.DeadRetentionMs = new(time.Hour.Milliseconds())
	if _, err := admin.CreateQueue(ctx, &queueboxv1.CreateQueueRequest{Queue: s.settings}); err != nil {
		return err
	}
	if s.paused {
		if _, err := admin.PauseQueue(ctx, &queueboxv1.PauseQueueRequest{Queue: s.settings.GetQueue()}); err != nil {
			return err
		}
	}
	return s.enqueue(ctx, client, s.initial)
}

// produce enqueues messages until ctx ends. Its rate follows a sine wave around s.rate.
func (s *sample) produce(ctx context.Context, client *queuebox.Client) {
	admin := queueboxv1.NewAdminServiceClient(client.Conn())
	var due float64
	for elapsed := tick; sleep(ctx, tick) == nil; elapsed += tick {
		due += s.rate * tick.Seconds() * (1 + 0.8*math.Sin(2*math.Pi*elapsed.Seconds()/cmp.Or(s.period, time.Minute).Seconds()))
		count := int(due)
		due -= float64(count)
		if count == 0 {
			continue
		}
		// Errors are ignored, because the user may delete the queue or limit its size.
		stats, _ := admin.GetQueueStats(ctx, &queueboxv1.GetQueueStatsRequest{Queue: s.settings.GetQueue()})
		if stats.GetReadyCount()+stats.GetDelayedCount()+stats.GetBlockedCount() < maxBacklog {
			_ = s.enqueue(ctx, client, count)
		}
	}
}

// enqueue generates count sample messages and enqueues them in one batch.
func (s *sample) enqueue(ctx context.Context, client *queuebox.Client, count int) error {
	items := make([]queuebox.Item[object], count)
	for i := range items {
		s.sent++
		items[i] = s.message(s.sent)
	}
	_, err := queuebox.NewResultQueue[object, object](client, s.settings.GetQueue()).EnqueueBatch(ctx, items)
	return err
}

// sleep waits for d, or returns an error if ctx ends first.
func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
