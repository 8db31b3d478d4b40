package drive

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/riverqueue/river"
	"github.com/riverqueue/river/riverdriver/riverpgxv5"
	"github.com/riverqueue/river/rivermigrate"
)

// Settings of the River load generators. The first three come from River's own benchmark, "river
// bench", and are tuned for throughput.
const (
	riverWorkers  = 2000
	riverCooldown = 2 * time.Millisecond
	riverPoll     = 20 * time.Millisecond
	// riverFastest is the smallest value that River accepts for FetchCooldown and
	// FetchPollInterval.
	riverFastest = time.Millisecond
	// riverConns is the connection pool size. It is large enough for inserts, fetches and
	// completions to run concurrently. The "river-single" load adds one connection per inserter.
	riverConns = 20
	// riverInserters is the number of goroutines that insert single jobs.
	riverInserters = 64
)

// riverShape is the load generator for River. Its cycle method inserts jobs in batches, or one at a
// time if the single field is true.
type riverShape struct {
	single bool

	spec   Spec
	pool   *pgxpool.Pool
	insert *river.Client[pgx.Tx]
	bodies *bodies
}

type riverArgs struct {
	Body string `json:"body"`
}

func (riverArgs) Kind() string { return "bench" }

type riverWorker struct {
	river.WorkerDefaults[riverArgs]

	work func(context.Context, riverArgs) error
}

func (w *riverWorker) Work(ctx context.Context, job *river.Job[riverArgs]) error {
	return w.work(ctx, job.Args)
}

// PrepareRiver runs River's migrations.
func PrepareRiver(ctx context.Context, url string) error {
	pool, err := pgxpool.New(ctx, url)
	if err != nil {
		return fmt.Errorf("river: %w", err)
	}
	defer pool.Close()
	migrator, err := rivermigrate.New(riverpgxv5.New(pool), &rivermigrate.Config{Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		return fmt.Errorf("river: %w", err)
	}
	if _, err := migrator.Migrate(ctx, rivermigrate.DirectionUp, nil); err != nil {
		return fmt.Errorf("river: %w", err)
	}
	return nil
}

func (r riverShape) open(ctx context.Context, s Spec) (load, error) {
	config, err := pgxpool.ParseConfig(s.Database)
	if err != nil {
		return nil, fmt.Errorf("river: %w", err)
	}
	config.MaxConns = riverConns
	if r.single {
		config.MaxConns += riverInserters
	}
	r.spec = s
	r.bodies = newBodies(s.Payload, nil)
	if r.pool, err = pgxpool.NewWithConfig(ctx, config); err != nil {
		return nil, fmt.Errorf("river: %w", err)
	}
	r.insert, err = river.NewClient(riverpgxv5.New(r.pool), &river.Config{Logger: slog.New(slog.DiscardHandler)})
	return &r, err
}

func (r *riverShape) close() { r.pool.Close() }

func (r *riverShape) fill(ctx context.Context, n int) error {
	for ; n > 0; n -= producerBatch {
		if err := r.insertMany(ctx, min(n, producerBatch)); err != nil {
			return err
		}
	}
	return nil
}

func (r *riverShape) insertMany(ctx context.Context, n int) error {
	params := make([]river.InsertManyParams, n)
	for i := range params {
		params[i].Args = riverArgs{Body: r.bodies.text()}
	}
	_, err := r.insert.InsertManyFast(ctx, params)
	return err
}

// serve runs River workers until ctx is done. It calls completed after each job's completion is
// stored.
func (r *riverShape) serve(ctx context.Context, work func(context.Context, riverArgs) error, completed func()) error {
	all := river.NewWorkers()
	river.AddWorker(all, &riverWorker{work: work})
	client, err := river.NewClient(riverpgxv5.New(r.pool), &river.Config{
		FetchCooldown:     riverCooldown,
		FetchPollInterval: riverPoll,
		Logger:            slog.New(slog.DiscardHandler),
		Queues:            map[string]river.QueueConfig{river.QueueDefault: {MaxWorkers: riverWorkers}},
		Workers:           all,
	})
	if err != nil {
		return fmt.Errorf("river: %w", err)
	}

	events, unsubscribe := client.SubscribeConfig(&river.SubscribeConfig{ChanSize: 100_000, Kinds: []river.EventKind{river.EventKindJobCompleted}})
	defer unsubscribe()
	if err := client.Start(context.WithoutCancel(ctx)); err != nil {
		return fmt.Errorf("river: %w", err)
	}

	for {
		select {
		case <-ctx.Done():
			// Stop waits for running calls of the work function. They finish promptly, because no
			// work function blocks once ctx is done.
			stop, cancel := context.WithTimeout(context.WithoutCancel(ctx), 10*time.Second)
			defer cancel()
			return client.Stop(stop)
		case event := <-events:
			if event != nil {
				completed()
			}
		}
	}
}

func (r *riverShape) cycle(ctx context.Context, m *Meter) error {
	inserters := producers
	batch := producerBatch
	maxAhead := producerBalance
	if r.single {
		inserters = riverInserters
		batch = 1
		maxAhead = singleBalance
	}

	b := newBalance(maxAhead)
	return runGroup(ctx, inserters+1, func(ctx context.Context, i int) error {
		if i == inserters {
			return r.serve(ctx, func(context.Context, riverArgs) error {
				_ = b.start(ctx, 1) // on cancellation, complete the job anyway
				return nil
			}, func() {
				m.Done(1)
				b.completed(1)
			})
		}

		for {
			if err := b.reserve(ctx, batch); err != nil {
				return err
			}

			start := time.Now()
			err := r.enqueue(ctx, batch)
			if err != nil {
				return err
			}
			m.Took(StepEnqueue, start)
			b.enqueued(batch)
		}
	})
}

func (r *riverShape) enqueue(ctx context.Context, n int) error {
	if n > 1 {
		return r.insertMany(ctx, n)
	}
	_, err := r.insert.Insert(ctx, riverArgs{Body: r.bodies.text()}, nil)
	return err
}
