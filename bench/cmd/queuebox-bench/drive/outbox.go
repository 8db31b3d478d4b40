package drive

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	queuebox "github.com/queuebox/queuebox/client/go"
)

const (
	outboxWriters = 32
	// outboxIDLength is the number of leading payload bytes that identify a message.
	outboxIDLength = 12
)

// outbox is a load generator whose writers commit one business row and one message per
// transaction, while a worker handles the messages.
type outbox struct {
	pool   *pgxpool.Pool
	spec   Spec
	bodies *bodies
	// enqueue adds a message in tx. serve runs a worker until ctx is done. The worker calls started
	// with each payload, and completed once the completion is stored.
	enqueue func(ctx context.Context, tx pgx.Tx, body string) error
	serve   func(ctx context.Context, started func(body string), completed func()) error
	// queue is the load generator that supplies the clients.
	queue load
}

func openQueueBoxOutbox(ctx context.Context, s Spec) (load, error) {
	l, err := workers{handlers: riverWorkers}.open(ctx, s)
	w, ok := l.(*workers)
	if !ok {
		return nil, err
	}
	// The server listens before it has migrated the database. This call waits for it.
	if err := w.enqueue(ctx, 1); err != nil {
		return nil, err
	}
	return (&outbox{
		queue: w,
		enqueue: func(ctx context.Context, tx pgx.Tx, body string) error {
			_, err := tx.Exec(ctx, "SELECT queuebox.enqueue(queue => $1, payload => $2::bytea)", s.Queue, []byte(body))
			return err
		},
		serve: func(ctx context.Context, started func(string), completed func()) error {
			return w.run(ctx, func(ctx context.Context, h *queuebox.Handle) error {
				started(string(h.Message().Payload[:outboxIDLength]))
				_, err := h.Complete(context.WithoutCancel(ctx))
				if err == nil {
					completed()
				}
				return err
			})
		},
	}).open(ctx, s)
}

func openRiverOutbox(ctx context.Context, s Spec) (load, error) {
	l, err := riverShape{}.open(ctx, s)
	r, ok := l.(*riverShape)
	if !ok || err != nil {
		return nil, err
	}
	return (&outbox{
		queue: r,
		enqueue: func(ctx context.Context, tx pgx.Tx, body string) error {
			_, err := r.insert.InsertTx(ctx, tx, riverArgs{Body: body}, nil)
			return err
		},
		serve: func(ctx context.Context, started func(string), completed func()) error {
			return r.serve(ctx, func(_ context.Context, args riverArgs) error {
				started(args.Body[:outboxIDLength])
				return nil
			}, completed)
		},
	}).open(ctx, s)
}

func (o *outbox) open(ctx context.Context, s Spec) (load, error) {
	config, err := pgxpool.ParseConfig(s.Database)
	if err == nil {
		config.MaxConns = outboxWriters
		o.pool, err = pgxpool.NewWithConfig(ctx, config)
	}
	if err == nil {
		_, err = o.pool.Exec(ctx, "CREATE TABLE IF NOT EXISTS orders (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, note text NOT NULL)")
	}
	if err != nil {
		return nil, fmt.Errorf("outbox: %w", err)
	}
	o.spec = s
	o.bodies = newBodies(s.Payload-outboxIDLength, nil)
	return o, nil
}

func (o *outbox) close() {
	o.pool.Close()
	o.queue.close()
}

// fill does nothing, because the outbox measures start without a backlog.
func (*outbox) fill(context.Context, int) error { return nil }

func (o *outbox) cycle(ctx context.Context, m *Meter) error {
	var committing sync.Map // the time at which each message's COMMIT was sent
	// Without a rate, every receive from the closed channel succeeds at once.
	closed := make(chan time.Time)
	close(closed)
	turn := (<-chan time.Time)(closed)
	if o.spec.Rate > 0 {
		ticker := time.NewTicker(time.Second / time.Duration(o.spec.Rate))
		defer ticker.Stop()
		turn = ticker.C
	}
	return runGroup(ctx, outboxWriters+1, func(ctx context.Context, i int) error {
		if i == outboxWriters {
			return o.serve(ctx, func(id string) {
				sent, _ := committing.LoadAndDelete(id)
				if at, ok := sent.(time.Time); ok {
					m.Took(StepStart, at)
				}
			}, func() { m.Done(1) })
		}
		for {
			select {
			case <-ctx.Done():
				return nil
			case <-turn:
			}
			start := time.Now()
			call := context.WithoutCancel(ctx)
			err := pgx.BeginFunc(call, o.pool, func(tx pgx.Tx) error {
				var order int64
				if err := tx.QueryRow(call, "INSERT INTO orders (note) VALUES ('paid') RETURNING id").Scan(&order); err != nil {
					return err
				}
				id := fmt.Sprintf("%0*d", outboxIDLength, order)
				defer func() { committing.Store(id, time.Now()) }()
				return o.enqueue(call, tx, id+o.bodies.text())
			})
			if err != nil {
				return err
			}
			m.Took(StepEnqueue, start)
		}
	})
}
