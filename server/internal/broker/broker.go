// Package broker is the message path: it enqueues, claims, renews, settles and cancels messages, in
// plain Go types that are independent of any transport.
//
// All methods are safe for concurrent use. They return an [*api.Error], or the context's error if
// the context ended first. A write that has reached the database finishes even if its context
// ends. Fields named Now hold the database's current time. The rules that the broker follows are in
// docs/reference/contract.md.
package broker

import (
	"context"
	"log/slog"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker/coalesce"
	"github.com/queuebox/queuebox/server/internal/broker/dispatch"
	"github.com/queuebox/queuebox/server/internal/broker/lease"
	"github.com/queuebox/queuebox/server/internal/broker/maintenance"
	"github.com/queuebox/queuebox/server/internal/broker/presence"
	"github.com/queuebox/queuebox/server/internal/broker/unhandled"
	"github.com/queuebox/queuebox/server/internal/catalog"
	"github.com/queuebox/queuebox/server/internal/store"
	"github.com/queuebox/queuebox/server/internal/telemetry"
	"github.com/queuebox/queuebox/storage"
)

// Config holds the options of a Broker. Package options describes them.
type Config struct {
	Replica         string
	MaxPayloadBytes int64
	MaxWait         time.Duration
	PollInterval    time.Duration
	MaxWaiters      int
	MaxStreamBytes  int64
	Batching        bool
	BeforeClaim     func(ctx context.Context, owner string)
	Logger          *slog.Logger
	// OnDelivered is called whenever a claim has leased messages.
	OnDelivered func()
	// Now is the local clock.
	Now func() time.Time
}

// Broker enqueues, claims, renews, settles and cancels messages.
type Broker struct {
	// Jobs runs the periodic jobs. Other packages may add theirs before the broker runs.
	Jobs *maintenance.Runner
	// Workers tracks the workers of this replica, and exchanges the list with the other replicas.
	Workers *presence.Exchange

	cfg      Config
	log      *slog.Logger
	now      func() time.Time
	db       *store.DB
	access   *access.Control
	catalog  *catalog.Catalog
	metrics  *telemetry.Metrics
	recorder *telemetry.Recorder
	tracer   *telemetry.Tracer

	batcher  *coalesce.Batcher
	dispatch *dispatch.Dispatcher
	leases   *lease.Table
	finishes waitTable
	// unhandled plans the releases of messages that have no handler.
	unhandled *unhandled.Planner

	memory      *streamMemory
	sendTimeout time.Duration

	// draining is closed by Drain.
	draining  chan struct{}
	drainOnce sync.Once
}

// New returns a Broker without querying the database. The caller must call [Broker.Run].
func New(cfg Config, db *store.DB, ac *access.Control, cat *catalog.Catalog, m *telemetry.Metrics, rec *telemetry.Recorder, t *telemetry.Tracer) *Broker {
	b := &Broker{
		Workers:     presence.NewExchange(db, cfg.Replica, cfg.Now),
		cfg:         cfg,
		log:         cfg.Logger,
		now:         cfg.Now,
		db:          db,
		access:      ac,
		catalog:     cat,
		metrics:     m,
		recorder:    rec,
		tracer:      t,
		unhandled:   unhandled.NewPlanner(db),
		memory:      newStreamMemory(cfg.MaxStreamBytes, m.StreamBytes),
		sendTimeout: sendTimeout,
		draining:    make(chan struct{}),
	}

	b.leases = lease.New(lease.Config{Now: b.now, CheckClaims: db.CheckClaims, StatementTimeout: store.StatementTimeout, Logger: b.log})
	b.dispatch = b.newDispatcher()
	b.batcher = b.newBatcher()
	b.Jobs = b.newJobs()
	cat.Created = b.dispatch.WakeName
	b.addMetrics()
	return b
}

func (b *Broker) newDispatcher() *dispatch.Dispatcher {
	return dispatch.New(dispatch.Config{
		Store:            b.db,
		Gate:             b.db.Gate.Do,
		Faulty:           b.db.Faulty,
		Resolve:          b.catalog.Find,
		Forget:           b.catalog.Forget,
		Confirm:          b.catalog.Confirm,
		Leases:           b.leases,
		OnClaimsChanged:  b.leases.Changed,
		OnListening:      b.leases.Listening,
		OnMemberExpired:  func() { b.Jobs.WakeSweep() },
		OnClaimed:        b.afterClaim,
		OnRequeued:       b.recorder.Requeued,
		OnIncoming:       func() { b.Jobs.WakeIngest() },
		OnMarked:         func() { b.Jobs.WakeApplyMarks() },
		BeforeClaim:      b.cfg.BeforeClaim,
		Allowance:        b.access.WaiterAllowance,
		Refused:          b.access.OverShare,
		PollInterval:     b.cfg.PollInterval,
		MaxWait:          b.cfg.MaxWait,
		MaxWaiters:       b.cfg.MaxWaiters,
		NoBatching:       !b.cfg.Batching,
		MaxWireBytes:     api.MaxResponseBytes(b.cfg.MaxPayloadBytes),
		StatementTimeout: store.StatementTimeout,
		Logger:           b.log,
		Metrics:          b.metrics,
		Now:              b.now,
		Jitter:           rand.Float64,
	})
}

func (b *Broker) afterClaim(queue string, ms []storage.Claimed, now time.Time) {
	b.recorder.Claimed(queue, ms, now)
	b.cfg.OnDelivered()
}

func (b *Broker) newBatcher() *coalesce.Batcher {
	return coalesce.New(b.db.Life(), coalesce.Config{
		Store:            b.db,
		Disabled:         !b.cfg.Batching,
		StatementTimeout: store.StatementTimeout,
		Precede:          b.ingestPreceding,
		Enqueued:         b.afterEnqueue,
		Settled: func(res storage.SettleResult, took time.Duration) {
			b.db.Clock.Observe(res.Now, b.now())
			for _, id := range res.Ready {
				b.dispatch.Announce(id, maintenance.EarliestStart(res.Now, took))
			}
		},
		Renewed:   func(res storage.RenewResult) { b.db.Clock.Observe(res.Now, b.now()) },
		Refused:   b.access.OverShare,
		Recovered: b.metrics.Recovered,
		Metrics:   b.metrics,
		Now:       b.now,
	})
}

func (b *Broker) newJobs() *maintenance.Runner {
	return maintenance.New(maintenance.Config{
		Store:            b.db,
		Waker:            b.dispatch,
		Prune:            b.catalog.Prune,
		QueueName:        b.catalog.QueueName,
		ReportWorkers:    b.Workers.Publish,
		Swept:            b.recorder.Swept,
		Finished:         b.afterClientSettlements,
		Ingest:           b.ingest,
		StatementTimeout: store.StatementTimeout,
		Logger:           b.log,
		Now:              b.now,
		Jitter:           rand.Float64,
	})
}

func (b *Broker) addMetrics() {
	m := b.metrics
	m.Add(b.Jobs.Collectors()...)
	m.Observe("queuebox_waiting_claims",
		"[STABLE] Waiting claim requests, at most `--max-waiters`.", nil, b.dispatch.Waiters)
	m.Observe("queuebox_watched_claims",
		"Claims whose revocation or cancellation the replica will signal on a stream. Beyond 262,144, workers "+
			"learn of these at their next renewal.", nil, b.leases.Watched)

	for _, lane := range coalesce.LaneNames() {
		const help = "Messages waiting for the next write batch. It grows if the database cannot keep up."
		m.Observe("queuebox_batch_waiting", help, prometheus.Labels{"lane": lane}, func() (n int) {
			b.batcher.Waiting(func(name string, items int) {
				if name == lane {
					n += items
				}
			})
			return n
		})
	}
}

// Run exchanges notifications with other replicas and runs the periodic jobs, until ctx ends. It
// then aborts the storage calls in progress and waits for the broker's goroutines. For a graceful
// stop, call [Broker.Drain] and [Broker.Flush] before ending ctx.
func (b *Broker) Run(ctx context.Context) {
	var wg sync.WaitGroup
	wg.Go(func() { b.dispatch.Run(ctx) })
	wg.Go(func() { b.leases.Run(ctx) })
	wg.Go(func() { b.finishes.run(ctx, b) })
	wg.Go(func() { b.Jobs.Run(ctx) })

	<-ctx.Done()
	b.Drain()
	b.db.Abort()
	b.batcher.Close()
	b.dispatch.Close() //nolint:contextcheck // must wait although ctx has ended
	wg.Wait()
}

// Drain stops deliveries: claim requests return [EmptyDraining], and workers with open streams are
// asked to reconnect. Other operations keep working, so that workers can report the outcome of the
// messages that they have claimed.
func (b *Broker) Drain() {
	b.dispatch.Drain()
	b.drainOnce.Do(func() { close(b.draining) })
}

// Draining reports whether Drain has been called.
func (b *Broker) Draining() bool {
	select {
	case <-b.draining:
		return true
	default:
		return false
	}
}

// Flush waits until messages that were claimed but never delivered are back in their queues, or
// until ctx ends. Call it after Drain.
func (b *Broker) Flush(ctx context.Context) { b.dispatch.Wait(ctx) }

// WaitingFor returns the number of claim requests that wait for a queue on this replica.
func (b *Broker) WaitingFor(queueID int64) int { return b.dispatch.Waiting(queueID) }

// WaitingClaims returns the number of claim requests in progress on this replica.
func (b *Broker) WaitingClaims() int { return b.dispatch.Waiters() }

// ActiveLeases returns the number of leases that this replica granted or renewed and that are not
// known to have ended.
func (b *Broker) ActiveLeases() int { return b.leases.Len() }

// Announce wakes a queue's waiting claim requests after a storage call has made messages claimable.
// If the store supports notifications, it also notifies the other replicas. The argument began is
// the local time at which the call started, and now is the database time in the call's result.
func (b *Broker) Announce(queueID int64, began, now time.Time) {
	b.dispatch.Announce(queueID, maintenance.EarliestStart(now, b.now().Sub(began)))
}

// QueueCreated wakes the claim requests that wait for a queue of that name, and the job that ingests
// its refused messages.
func (b *Broker) QueueCreated(name string) {
	b.dispatch.WakeName(name)
	b.Jobs.WakeIngest()
}

// QueueChanged makes the claim requests that wait for a queue, on all replicas, look at it again.
func (b *Broker) QueueChanged(queueID int64) { b.dispatch.Announce(queueID, time.Time{}) }
