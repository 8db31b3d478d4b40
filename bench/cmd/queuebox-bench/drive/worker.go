package drive

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	queuebox "github.com/queuebox/queuebox/client/go"
)

// workers is a load generator that runs the Go client's Worker. Each handler completes its message
// and waits for the server's response. Producers use a separate client.
type workers struct {
	handlers int

	spec              Spec
	producing, client *queuebox.Client
	bodies            *bodies
}

func (w workers) open(_ context.Context, s Spec) (load, error) {
	w.spec = s
	w.bodies = newBodies(s.Payload, nil)
	var err error
	quiet := queuebox.WithLogger(slog.New(slog.DiscardHandler))
	if w.producing, err = queuebox.Dial(s.Server, quiet, queuebox.WithRequestTimeout(time.Minute), queuebox.WithoutGeneratedKeys()); err != nil {
		return nil, fmt.Errorf("producer: %w", err)
	}
	if w.client, err = queuebox.Dial(s.Server, quiet); err != nil {
		return nil, fmt.Errorf("worker: %w", err)
	}
	return &w, nil
}

func (w *workers) close() {
	_ = w.client.Close()
	_ = w.producing.Close()
}

func (w *workers) fill(ctx context.Context, n int) error {
	for ; n > 0; n -= producerBatch {
		if err := w.enqueue(ctx, min(n, producerBatch)); err != nil {
			return err
		}
	}
	return nil
}

func (w *workers) enqueue(ctx context.Context, n int) error {
	batch := make([]queuebox.NewMessage, n)
	for i := range batch {
		batch[i].Payload = w.bodies.bytes()
	}
	_, err := w.producing.EnqueueBatch(ctx, w.spec.Queue, batch)
	return err
}

func (w *workers) run(ctx context.Context, handler queuebox.Handler) error {
	worker := queuebox.NewWorker(w.client, queuebox.WorkerConfig{Concurrency: w.handlers, StopTimeout: 5 * time.Second})
	queuebox.NewQueue[[]byte](w.client, w.spec.Queue).WithCodec(queuebox.RawCodec{}).Handle(worker, func(ctx context.Context, job *queuebox.Job[[]byte]) error {
		return handler(ctx, job.Handle)
	})
	return worker.Run(ctx)
}

func (w *workers) cycle(ctx context.Context, m *Meter) error {
	b := newBalance(producerBalance)
	return runGroup(ctx, producers+1, func(ctx context.Context, i int) error {
		if i == producers {
			return w.run(ctx, func(_ context.Context, h *queuebox.Handle) error {
				if b.start(ctx, 1) != nil {
					_, err := h.Release(context.WithoutCancel(ctx), 0) // the measurement has ended
					return err
				}

				start := time.Now()
				if _, err := h.Complete(context.WithoutCancel(ctx)); err != nil {
					return err
				}
				m.Took(StepComplete, start)
				m.Done(1)
				b.completed(1)
				return nil
			})
		}

		for {
			if err := b.reserve(ctx, producerBatch); err != nil {
				return err
			}

			start := time.Now()
			if err := w.enqueue(ctx, producerBatch); err != nil {
				return err
			}
			m.Took(StepEnqueue, start)
			b.enqueued(producerBatch)
		}
	})
}
