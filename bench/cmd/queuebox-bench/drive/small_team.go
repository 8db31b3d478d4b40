package drive

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
)

// Values of Profile.Enqueue.
const (
	// InBatches enqueues BatchSize messages in each call.
	InBatches = "batches"
	// InTransactions commits each message with one row of the application.
	InTransactions = "transactions"
)

const (
	// BatchSize is the number of messages in a call of InBatches.
	BatchSize = 128
	// SmallPayload is the approximate size in bytes of a small team's messages.
	SmallPayload = 256
)

// SmallTeam reports whether p is one of the workloads of a small team.
func (p *Profile) SmallTeam() bool { return p.Enqueue != "" }

func (p *production) smallEvent(start time.Time) *event {
	const otherFields = 48
	return &event{Sent: start.Sub(p.began).Microseconds(), Note: p.note[:SmallPayload-otherFields]}
}

func (p *production) enqueueBatch(ctx context.Context, start time.Time) error {
	p.sent.Add(BatchSize)
	events := make([]*event, BatchSize)
	for i := range events {
		events[i] = p.smallEvent(start)
	}
	defer p.meter.Took(StepEnqueue, start)
	return p.instances[0].enqueueBatch(ctx, events)
}

func (p *production) enqueueInTransaction(ctx context.Context, start time.Time) error {
	p.sent.Add(1)
	defer p.meter.Took(StepEnqueue, start)
	return pgx.BeginFunc(ctx, p.writers, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, "INSERT INTO orders (note) VALUES ($1)", "paid"); err != nil {
			return err
		}
		return p.instances[0].enqueueTx(ctx, tx, p.smallEvent(start))
	})
}

// openWriters creates the application's table and connection pool.
func (p *production) openWriters(ctx context.Context, url string) error {
	// A server listens before it has migrated the database. This call waits for it.
	if err := p.instances[0].enqueueDelayed(ctx, 0, 1, 24*time.Hour); err != nil {
		return err
	}
	config, err := pgxpool.ParseConfig(url)
	if err != nil {
		return err
	}
	config.MaxConns = int32(p.Producers)
	if p.writers, err = pgxpool.NewWithConfig(ctx, config); err != nil {
		return err
	}
	_, err = p.writers.Exec(ctx, "CREATE TABLE orders (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, note text NOT NULL)")
	return err
}
