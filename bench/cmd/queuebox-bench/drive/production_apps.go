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

	queuebox "github.com/queuebox/queuebox/client/go"
	"github.com/queuebox/queuebox/client/go/pgxtx"
)

// queueboxApp uses one Go client, connected to one replica, for its producers and its worker.
type queueboxApp struct {
	profile *Profile
	client  *queuebox.Client
	queues  []*queuebox.Queue[*event]
}

func openQueueBoxApp(_ context.Context, s Spec, instance int) (application, error) {
	options := []queuebox.Option{queuebox.WithLogger(nil), queuebox.WithRequestTimeout(time.Minute)}
	if !s.Profile.SmallTeam() {
		options = append(options, queuebox.WithoutGeneratedKeys())
	}
	if s.Profile.CAFile != "" {
		options = append(options, queuebox.WithCAFile(s.Profile.CAFile), queuebox.WithToken(queuebox.TokenFile(s.Profile.TokenFile)))
	}
	client, err := queuebox.Dial(s.Profile.Servers[instance], options...)
	if err != nil {
		return nil, err
	}
	app := &queueboxApp{profile: s.Profile, client: client}
	for _, name := range s.Profile.Queues {
		app.queues = append(app.queues, queuebox.NewQueue[*event](client, name))
	}
	return app, nil
}

func (a *queueboxApp) close() { _ = a.client.Close() }

func (a *queueboxApp) enqueue(ctx context.Context, queue int, e *event) error {
	_, err := a.queues[queue].Enqueue(ctx, e, queuebox.WithIdempotencyKey(e.Key))
	return err
}

func (a *queueboxApp) enqueueBatch(ctx context.Context, events []*event) error {
	items := make([]queuebox.Item[*event], len(events))
	for i, e := range events {
		items[i].Data = e
	}
	_, err := a.queues[0].EnqueueBatch(ctx, items)
	return err
}

func (a *queueboxApp) enqueueTx(ctx context.Context, tx pgx.Tx, e *event) error {
	_, err := a.queues[0].EnqueueTx(ctx, pgxtx.Wrap(tx), e)
	return err
}

func (a *queueboxApp) enqueueDelayed(ctx context.Context, queue, n int, delay time.Duration) error {
	items := make([]queuebox.Item[reminder], n)
	for i := range items {
		items[i] = queuebox.Item[reminder]{Data: reminder{newUUID()}, Options: []queuebox.EnqueueOption{queuebox.WithDelay(delay)}}
	}
	_, err := queuebox.NewQueue[reminder](a.client, a.profile.Queues[queue]).EnqueueBatch(ctx, items)
	return err
}

func (a *queueboxApp) work(ctx context.Context, handle handler) error {
	worker := queuebox.NewWorker(a.client, queuebox.WorkerConfig{Concurrency: a.profile.Handlers, Prefetch: a.profile.Prefetch})
	for _, queue := range a.queues {
		queue.Handle(worker, func(_ context.Context, job *queuebox.Job[*event]) error {
			if err := handle(job.Data, int(job.Attempt)); err != nil {
				return queuebox.RetryAfter(err, a.profile.RetryDelay)
			}
			return nil
		})
	}
	return worker.Run(ctx)
}

// riverApp uses one River client and connection pool for its producers and its workers.
type riverApp struct {
	river.WorkerDefaults[event]

	profile *Profile
	pool    *pgxpool.Pool
	client  *river.Client[pgx.Tx]
	handle  handler
}

// Kind implements river.JobArgs.
func (event) Kind() string { return "order" }

// Kind implements river.JobArgs. River accepts only kinds that have a worker.
func (reminder) Kind() string { return event{}.Kind() }

func openRiverApp(ctx context.Context, s Spec, _ int) (application, error) {
	app := &riverApp{profile: s.Profile}
	pool, err := pgxpool.ParseConfig(s.Database)
	if err != nil {
		return nil, fmt.Errorf("river: %w", err)
	}
	pool.MaxConns = riverConns
	if app.pool, err = pgxpool.NewWithConfig(ctx, pool); err != nil {
		return nil, fmt.Errorf("river: %w", err)
	}

	config := &river.Config{Logger: slog.New(slog.DiscardHandler), Queues: map[string]river.QueueConfig{}, Workers: river.NewWorkers()}
	config.CompletedJobRetentionPeriod = s.Profile.Retention
	// The latency benchmark needs the shortest FetchCooldown. Under heavy load, River's default is
	// better: it results in larger fetches and fewer notifications.
	if s.Rate > 0 && s.Do != Steady {
		config.FetchCooldown = riverFastest
	}
	if s.Profile.SmallTeam() {
		config.FetchCooldown = riverFastest
		config.FetchPollInterval = 50 * time.Millisecond
	}

	for _, name := range s.Profile.Queues {
		config.Queues[name] = river.QueueConfig{MaxWorkers: s.Profile.Handlers}
	}
	river.AddWorker(config.Workers, app)

	if app.client, err = river.NewClient(riverpgxv5.New(app.pool), config); err != nil {
		return nil, fmt.Errorf("river: %w", err)
	}
	return app, nil
}

func (a *riverApp) close() { a.pool.Close() }

func (a *riverApp) enqueue(ctx context.Context, queue int, e *event) error {
	_, err := a.client.Insert(ctx, *e, &river.InsertOpts{Queue: a.profile.Queues[queue], UniqueOpts: river.UniqueOpts{ByArgs: true, ByQueue: true}})
	return err
}

func (a *riverApp) enqueueBatch(ctx context.Context, events []*event) error {
	options := &river.InsertOpts{Queue: a.profile.Queues[0]}
	params := make([]river.InsertManyParams, len(events))
	for i, e := range events {
		params[i] = river.InsertManyParams{Args: *e, InsertOpts: options}
	}
	_, err := a.client.InsertManyFast(ctx, params)
	return err
}

func (a *riverApp) enqueueTx(ctx context.Context, tx pgx.Tx, e *event) error {
	_, err := a.client.InsertTx(ctx, tx, *e, &river.InsertOpts{Queue: a.profile.Queues[0]})
	return err
}

func (a *riverApp) enqueueDelayed(ctx context.Context, queue, n int, delay time.Duration) error {
	options := &river.InsertOpts{Queue: a.profile.Queues[queue], ScheduledAt: time.Now().Add(delay)}
	params := make([]river.InsertManyParams, n)
	for i := range params {
		params[i] = river.InsertManyParams{Args: reminder{newUUID()}, InsertOpts: options}
	}
	_, err := a.client.InsertManyFast(ctx, params)
	return err
}

func (a *riverApp) work(ctx context.Context, handle handler) error {
	a.handle = handle
	// Detach River from ctx, because canceling the context passed to Start would interrupt the
	// running jobs.
	if err := a.client.Start(context.WithoutCancel(ctx)); err != nil {
		return fmt.Errorf("river: %w", err)
	}
	<-ctx.Done()
	return a.client.Stop(context.WithoutCancel(ctx))
}

// Work implements river.Worker.
func (a *riverApp) Work(_ context.Context, job *river.Job[event]) error {
	return a.handle(&job.Args, job.Attempt)
}

// NextRetry implements river.Worker.
func (a *riverApp) NextRetry(*river.Job[event]) time.Time {
	return time.Now().Add(a.profile.RetryDelay)
}
