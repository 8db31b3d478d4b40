// Package broker implements every queue operation in plain Go types, independent of any transport.
// It validates and authorizes requests, applies limits, calls storage and wakes waiting claims.
//
// Most programs obtain a [Broker] from package server, which also manages its lifecycle. All
// methods are safe for concurrent use. They return an [*Error], or the context's error if the
// context ended first. A write that has reached the database finishes even if its context ends.
//
// Fields named Now hold the database's current time. The rules that the broker follows are in
// docs/reference/contract.md.
package broker

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/queuebox/queuebox/internal/costcache"
	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/internal/broker/batch"
	"github.com/queuebox/queuebox/server/internal/broker/dispatch"
	"github.com/queuebox/queuebox/server/internal/broker/lease"
	"github.com/queuebox/queuebox/server/internal/broker/maintenance"
	"github.com/queuebox/queuebox/server/internal/broker/presence"
	"github.com/queuebox/queuebox/server/internal/catalog/counts"
	"github.com/queuebox/queuebox/server/internal/telemetry/fault"
	"github.com/queuebox/queuebox/server/internal/telemetry/history"
	"github.com/queuebox/queuebox/storage"
)

// statementTimeout limits the duration of one storage call.
const statementTimeout = 10 * time.Second

// Caller identifies the origin of a request. The zero value is an anonymous caller.
type Caller struct {
	// Principal is the caller's identity and permissions. A caller without a principal may do
	// everything, unless Config.RequirePrincipal is set.
	Principal *auth.Principal
	// FairnessKey identifies a group of requests, such as those of one connection. The broker
	// divides a principal's share of write batches and stream memory among its groups, so that one
	// group cannot starve the others. The value must be usable as a map key.
	FairnessKey any
	// Peer, if set, holds the caller's network address and user agent, which
	// [Inspector.ListWorkers] reports.
	Peer *Peer
	// ReconnectAt, if set, is the time at which the broker asks the worker to replace its streams
	// with new ones.
	ReconnectAt time.Time
	// ExistingQueuesOnly stops the caller from creating a missing queue by enqueueing to it, even if
	// Config.CreateQueues is set. It also applies to the follow-up messages that a worker enqueues
	// when it reports a message's outcome.
	ExistingQueuesOnly bool
	// OmitResults makes [Inspector.FindMessage] return a result only together with the payload. A
	// caller that would not use the result sets it, because the audit log records each one returned.
	OmitResults bool
	// UnlimitedFollowUps exempts the caller's follow-up messages from max_messages and from the
	// principal's limits. The relay's routers set it.
	UnlimitedFollowUps bool
	// KeepsRejected lets the caller enqueue idempotency keys that start with [RejectedKey]. The relay
	// sets it.
	KeepsRejected bool
	// UncountedClaims exempts Claim from Config.MaxWaiters. The caller must limit its calls itself.
	UncountedClaims bool

	action action // the operation in progress; set by env.begin
	// onlyQueueID, if set, makes an enqueue fail instead of reaching a later queue with the same name (SC8).
	onlyQueueID int64
	// onBehalfOf, if set, is the principal whose quota a schedule's message uses.
	onBehalfOf *auth.Principal
}

// validate rejects a FairnessKey that is not comparable. The broker would otherwise panic on using
// it as a map key, while holding a mutex that all callers need.
func (c Caller) validate() error {
	if c.FairnessKey != nil && !reflect.ValueOf(c.FairnessKey).Comparable() {
		return errorf(ReasonInvalidArgument, "Caller.FairnessKey of type %T is not comparable; use a string or a pointer", c.FairnessKey)
	}
	return nil
}

// Broker combines the operations of the types that it embeds. Code that needs only some operations
// can depend on one of those types or declare its own interface.
type Broker struct {
	*Producer
	*Worker
	*Streams
	*Queues
	*Inspector
	*Operator
	*Schedules
	*Sessions

	env         *env
	maintenance *maintenance.Runner
	stop        context.CancelFunc
}

// env holds the dependencies shared by the types that Broker embeds.
type env struct {
	cfg       Config
	log       *slog.Logger
	now       func() time.Time
	metrics   *metrics
	clock     *dbClock
	tracer    *tracer
	catalog   *catalog
	counts    *counts.Cache
	refused   *refusedCache
	limits    *principalLimits
	auditLog  *auditLog
	keyed     *maintenance.KeyedQueues
	dispatch  *dispatch.Dispatcher
	leases    *lease.Table
	workers   *presence.Exchange
	faults    *fault.Table[QueueCause]
	finishes  waitTable
	creations creations
	guard     *storeGuard
	history   *history.Recorder
	// recentHistory holds the last 15 minutes of all queues. A load runs up to three statements.
	recentHistory *cache[struct{}, *history.Snapshot]
	retention     atomic.Pointer[map[string]RetentionNeed]
	sources       Sources // nil until [Broker.SetSources] sets it
	// draining is closed by Drain.
	draining  chan struct{}
	drainOnce sync.Once
	life      context.Context //nolint:containedctx // storage calls end with the broker, not with their caller
}

// New returns a Broker without querying the database. The caller must call [Broker.Run].
func New(cfg Config) (*Broker, error) {
	if err := cfg.validate(); err != nil {
		return nil, fmt.Errorf("invalid configuration: %w", err)
	}
	now := time.Now //nolint:forbidigo // measures intervals only; never compared with a stored time
	guard, err := guardStore(&cfg, now)
	if err != nil {
		return nil, fmt.Errorf("register metrics: %w", err)
	}
	store, idle := cfg.Store, guard.idle
	e := &env{
		cfg: cfg, log: cfg.Logger, now: now, metrics: newMetrics(cfg.QueueLabels), clock: newDBClock(store, now),
		keyed: &maintenance.KeyedQueues{}, guard: guard, draining: make(chan struct{}),
	}
	e.tracer = newTracer(&cfg)
	b := &Broker{env: e}
	guard.gate.Refuse = b.refuseConnection
	e.life, b.stop = context.WithCancel(context.Background())
	e.workers = presence.NewExchange(store, cfg.Replica, now)
	e.faults = fault.NewTable[QueueCause](store, cfg.Replica, now)
	e.newHistory()
	e.catalog = newCatalog(e, store)
	e.creations.usage = newCache(now, catalogTTL, statementTimeout, e.countCreated)
	e.limits = &principalLimits{defaults: cfg.PrincipalLimits, now: now, byName: map[string]*usage{}}
	e.auditLog = newAuditLog(&cfg, e.metrics)
	e.leases = lease.New(lease.Config{Now: now, CheckClaims: store.CheckClaims, StatementTimeout: statementTimeout, Logger: e.log})
	e.dispatch = dispatch.New(dispatch.Config{
		Store: store, Resolve: e.catalog.find, Forget: e.catalog.byName.forget, Confirm: e.catalog.confirm,
		Leases: e.leases, OnClaimsChanged: e.leases.Changed, OnListening: e.leases.Listening,
		ClientTx: func() { b.maintenance.WakeClientTx() },
		Logger:   e.log, Metrics: e.metrics, OnClaimed: e.recordClaims, OnRequeued: e.recordRequeued, BeforeClaim: cfg.BeforeClaim,
		PollInterval: cfg.PollInterval, MaxWait: cfg.MaxWait, MaxWaiters: cfg.MaxWaiters,
		NoBatching: !cfg.Batching, StatementTimeout: statementTimeout, MaxWireBytes: cfg.maxResponseBytes(),
		Gate: guard.gate.Do, Faulty: guard.faulty, Refused: b.overShare, Now: now, Jitter: rand.Float64,
	})
	counting := counts.Config{Store: store, List: e.listForGauges, Logger: e.log, Now: now, Recovered: e.recovered}
	if idle != nil {
		counting.NextPoll = idle.NextPoll
	}
	e.counts = counts.New(e.life, counting)
	e.refused = newRefusedCache(e)
	b.Schedules = newSchedules(b)
	b.Sessions = &Sessions{env: e, lookups: make(chan struct{}, maxSessionLookups)}
	b.maintenance = maintenance.New(maintenance.Config{
		Store: store, Idle: idle, Waker: e.dispatch, Keyed: e.keyed, Leases: e.leases,
		LargeQueue: e.counts.Prefetch, Prune: b.prune, ReportWorkers: e.workers.Publish, QueueName: e.queueName,
		Swept: e.recordSwept, Finished: e.recordFinished, Ingest: e.ingest, SyncSchedules: b.sync, SweepSessions: b.sweepSessions,
		StatementTimeout: statementTimeout, Logger: e.log, Now: now, Jitter: rand.Float64,
	})
	batcher := batch.New(e.life, batch.Config{
		Store: store, Disabled: !cfg.Batching, StatementTimeout: statementTimeout,
		Precede: e.ingestPreceding, Enqueued: e.announceEnqueued,
		Settled: func(res storage.SettleResult, took time.Duration) {
			e.clock.observe(res.Now, now())
			for _, id := range res.Ready {
				e.dispatch.Announce(id, maintenance.EarliestStart(res.Now, took))
			}
		},
		Renewed: func(res storage.RenewResult) { e.clock.observe(res.Now, now()) },
		Refused: b.overShare, Recovered: e.recovered, Metrics: e.metrics, Now: now,
	})

	b.Producer = &Producer{env: e, batcher: batcher}
	b.Worker = &Worker{
		env: e, store: store, batcher: batcher,
		blocked: newCache(now, blockedTTL, blockedTimeout, store.Blocked),
	}
	b.Streams = &Streams{
		env: e, worker: b.Worker, overShare: b.overShare, memory: newStreamMemory(cfg.MaxStreamBytes, e.metrics.streamBytes),
		sendTimeout: sendTimeout, claimRetryTimeout: claimRetryTimeout,
	}
	b.Queues = &Queues{env: e, schedules: b.Schedules, wakeCleanup: b.maintenance.WakeDeleted, wakeIngest: b.maintenance.WakeClientTx}
	b.Inspector = &Inspector{
		env: e, store: store, jobs: b.maintenance,
		remoteWorkers: newCache(now, remoteWorkersTTL, statementTimeout, e.collectWorkers), groups: newGroupCache(e),
		remoteFaults: newCache(now, time.Second, statementTimeout, e.faults.Read),
	}
	b.problems.shared = costcache.Cache[struct{}, shared]{Load: b.loadShared, MinTTL: time.Second, Now: now, Recovered: e.recovered}
	b.Operator = &Operator{env: e, store: store, producer: b.Producer, wakeIngest: b.maintenance.WakeClientTx}

	e.metrics.collectors = append(e.metrics.collectors, newQueueGauges(b.Inspector))
	e.metrics.observeState(e, batcher)
	for _, c := range slices.Concat(e.metrics.collectors, b.maintenance.Collectors()) {
		if err := cfg.Registry.Register(c); err != nil {
			b.stop()
			return nil, fmt.Errorf("register metrics: %w", err)
		}
	}
	return b, nil
}

// Run exchanges notifications with other replicas, and runs the maintenance jobs and the stored
// schedules, until ctx ends.
//
// It then aborts running storage calls and waits for the broker's goroutines. It must be called
// exactly once and does not close the store. For a graceful stop, call [Broker.Drain] and
// [Broker.Flush] before ending ctx.
func (b *Broker) Run(ctx context.Context) {
	var wg sync.WaitGroup
	wg.Go(func() { b.env.dispatch.Run(ctx) })
	wg.Go(func() { b.env.auditLog.run(ctx) })
	wg.Go(func() { b.env.leases.Run(ctx) })
	wg.Go(func() { b.env.history.Run(ctx) })
	wg.Go(func() { b.env.faults.Run(ctx) })
	wg.Go(func() { b.env.finishes.run(ctx, b.env) })
	wg.Go(func() { b.maintenance.Run(ctx) })
	wg.Go(func() { b.runner.Run(ctx, ctx) })
	<-ctx.Done()
	b.Drain()
	b.stop()
	b.Producer.batcher.Close()
	b.env.dispatch.Close() //nolint:contextcheck // must wait although ctx has ended
	b.env.counts.Wait()
	wg.Wait()
}

// prune discards the metrics and size estimates of queues that no longer exist. Another replica may
// have deleted them, or a restore may have removed them.
func (b *Broker) prune(ctx context.Context) error {
	// List this replica's tracked queues before querying the database. A queue that is created
	// during the query could otherwise be mistaken for a deleted one.
	names, unused := b.env.metrics.queueNames(), b.env.counts.Tracked()
	if len(names)+len(unused) == 0 {
		return nil
	}
	existing, err := b.env.catalog.ids(ctx)
	if err != nil {
		return err
	}
	for _, name := range names {
		if existing[name] == 0 {
			b.env.metrics.forgetQueue(name)
		}
	}
	for _, id := range existing {
		delete(unused, id)
	}
	b.env.counts.Untrack(unused)
	return nil
}

// Drain stops deliveries: claim requests return [EmptyDraining], and workers with open streams are
// asked to reconnect. Other operations keep working, so that workers can report the outcome of the
// messages that they have claimed.
func (b *Broker) Drain() {
	b.env.dispatch.Drain()
	b.env.drainOnce.Do(func() { close(b.env.draining) })
}

// Flush waits until messages that were claimed but never delivered are back in their queues, or
// until ctx ends. It then takes up to 2 seconds to write the rest of the queues' history, even if
// ctx has ended. Call it after Drain.
func (b *Broker) Flush(ctx context.Context) {
	b.env.dispatch.Wait(ctx)
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), historyFlushTimeout)
	defer cancel()
	if err := b.env.history.Flush(ctx); err != nil {
		b.env.log.WarnContext(ctx, "cannot write the latest history of the queues; the console's charts will lack it", slog.Any("error", err))
	}
}

// WaitingClaims returns the number of claim requests in progress on this replica.
func (b *Broker) WaitingClaims() int { return b.env.dispatch.Waiters() }

// ActiveLeases returns the number of leases that this replica granted or renewed and that are not
// known to have ended.
func (b *Broker) ActiveLeases() int { return b.env.leases.Len() }

// Recovered returns an error for a panic value that a transport has recovered, and increments the
// panic metric. Call it from the deferred function that called recover, so that the error includes
// the stack of the panic.
func (b *Broker) Recovered(value any) error { return b.env.recovered(value) }

func (e *env) recovered(value any) error {
	e.metrics.panics.Inc()
	return panicError(value)
}

// catch converts a panic to an error. It must be deferred directly.
func (e *env) catch(err *error) {
	if p := recover(); p != nil {
		*err = e.recovered(p)
	}
}

// statement returns the context for one storage call. It ignores the caller's cancellation because
// interrupting a SQL statement closes its database connection.
func (e *env) statement(ctx context.Context) (context.Context, context.CancelFunc) {
	call, cancel := context.WithTimeoutCause(context.WithoutCancel(ctx), statementTimeout, dispatch.ErrStatementTimeout)
	stop := context.AfterFunc(e.life, cancel)
	return call, func() {
		stop()
		cancel()
	}
}

// announce wakes a queue's waiting claim requests after a storage call has made messages claimable.
// If the store supports notifications, it also notifies the other replicas. The argument began is
// the local time at which the call started, and now is the database time in the call's result.
func (e *env) announce(queueID int64, began, now time.Time) {
	e.dispatch.Announce(queueID, maintenance.EarliestStart(now, e.now().Sub(began)))
}

// queueName returns a queue's name and metric label. If the lookup fails, it returns a placeholder
// name that contains the id.
func (e *env) queueName(ctx context.Context, id int64) (name, label string) {
	q, err := e.catalog.byID.get(ctx, id)
	if err != nil {
		return fmt.Sprintf("(id %d)", id), otherQueues
	}
	return q.Name, e.metrics.queue(q.Name).label
}
