// Package replica connects the parts of one server process, apart from its transports and the relay.
package replica

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/admin"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker"
	"github.com/queuebox/queuebox/server/internal/broker/coalesce"
	"github.com/queuebox/queuebox/server/internal/broker/dispatch"
	"github.com/queuebox/queuebox/server/internal/catalog"
	"github.com/queuebox/queuebox/server/internal/diagnosis"
	"github.com/queuebox/queuebox/server/internal/schedule"
	"github.com/queuebox/queuebox/server/internal/store"
	"github.com/queuebox/queuebox/server/internal/telemetry"
	"github.com/queuebox/queuebox/server/internal/telemetry/fault"
	"github.com/queuebox/queuebox/server/internal/telemetry/history"
	"github.com/queuebox/queuebox/server/options"
)

// Replica holds the parts of one server process that do not depend on a transport.
type Replica struct {
	DB        *store.DB
	Metrics   *telemetry.Metrics
	History   *history.Log
	Recorder  *telemetry.Recorder
	Faults    *fault.Table
	Access    *access.Control
	Catalog   *catalog.Catalog
	Broker    *broker.Broker
	Admin     *admin.Admin
	Scheduler *schedule.Scheduler
	Diagnoser *diagnosis.Diagnoser

	log *slog.Logger

	// ReplayRejected serves ReplayRejectedEvents. The relay sets it.
	ReplayRejected func(context.Context, access.Caller, api.RejectedReplay) (api.RejectedReplayResult, error)
}

// Transport holds what a replica needs from the transports that serve it. The zero value is valid.
type Transport struct {
	// RequirePrincipal rejects every caller that has no principal. It must be set whenever a
	// transport authenticates its clients.
	RequirePrincipal bool
	// Lookup, if set, returns the grants and limits that identities now have, or nil if the transports
	// do not authenticate their clients.
	Lookup func([]auth.Identity) *auth.Principal
	// Origin, if set, returns the client address and the request id for an audit record, given the
	// request's context.
	Origin func(ctx context.Context) (peer, requestID string)
	// BeforeClaim, if set, runs before each storage call that claims messages for the given owner. It
	// may delay the claims on that queue.
	BeforeClaim func(ctx context.Context, owner string)
}

// New connects the parts without querying the database, and registers their metrics. The
// caller must call [Replica.Run].
func New(o options.Options, t Transport) (*Replica, error) {
	if err := validate(&o); err != nil {
		return nil, fmt.Errorf("invalid configuration: %w", err)
	}

	now := time.Now //nolint:forbidigo // measures intervals only; never compared with a stored time
	db, err := store.New(o.Store, o.Registry, now)
	if err != nil {
		return nil, fmt.Errorf("register metrics: %w", err)
	}

	r := &Replica{
		log:     o.Logger,
		DB:      db,
		Metrics: telemetry.NewMetrics(o.QueueLabels, coalesce.LaneNames(), dispatch.Causes()),
		History: history.New(history.Config{Store: db, Now: now, DatabaseTime: db.Clock.Read, Logger: o.Logger}),
		Faults:  fault.NewTable(db, o.Replica, now),
	}
	delivered := watchStorage(db, r.Faults, now)

	r.Access = access.New(access.Config{
		RequirePrincipal: t.RequirePrincipal,
		PrincipalLimits:  o.PrincipalLimits,
		AuditLogger:      cmp.Or(o.AuditLogger, o.Logger),
		Origin:           t.Origin,
		Now:              now,
	}, db.Gate, r.Metrics)
	r.Catalog = catalog.New(catalog.Config{
		CreateQueues:  o.CreateQueues,
		MaxQueues:     o.MaxQueues,
		QueueDefaults: o.QueueDefaults,
		QueueLabels:   o.QueueLabels,
		Logger:        o.Logger,
		Now:           now,
	}, db, r.Access, r.Metrics)
	r.Recorder = telemetry.NewRecorder(telemetry.RecorderConfig{
		Metrics:   r.Metrics,
		History:   r.History,
		QueueName: r.Catalog.QueueName,
		Resize:    r.Catalog.Counts.Resize,
		Logger:    o.Logger,
		Now:       now,
	})

	r.Broker = broker.New(broker.Config{
		Replica:         o.Replica,
		MaxPayloadBytes: o.MaxPayloadBytes,
		MaxWait:         o.MaxWait,
		PollInterval:    o.PollInterval,
		MaxWaiters:      o.MaxWaiters,
		MaxStreamBytes:  o.MaxStreamBytes,
		Batching:        o.Batching,
		BeforeClaim:     t.BeforeClaim,
		OnDelivered:     delivered,
		Logger:          o.Logger,
		Now:             now,
	}, db, r.Access, r.Catalog, r.Metrics, r.Recorder, telemetry.NewTracer(o.TracerProvider, o.Version))
	r.Scheduler = schedule.New(schedule.Config{
		CreateQueues:    o.CreateQueues,
		QueueDefaults:   o.QueueDefaults,
		MaxSchedules:    o.MaxSchedules,
		Lookup:          t.Lookup,
		MaxPayloadBytes: o.MaxPayloadBytes,
		Logger:          o.Logger,
		Now:             now,
	}, db, r.Access, r.Catalog, r.Broker, r.Metrics, r.Faults)
	r.Admin = admin.New(admin.Config{
		Version:         o.Version,
		CreateQueues:    o.CreateQueues,
		QueueDefaults:   o.QueueDefaults,
		MaxPayloadBytes: o.MaxPayloadBytes,
		MaxWait:         o.MaxWait,
		RetentionNeed:   r.Scheduler.RetentionNeed,
		Logger:          o.Logger,
		Now:             now,
	}, db, r.Access, r.Catalog, r.Broker, r.Recorder)
	r.Diagnoser = diagnosis.New(diagnosis.Config{
		Version:     o.Version,
		Replica:     o.Replica,
		QueueLabels: o.QueueLabels,
		Now:         now,
	}, db, r.Access, r.Catalog, r.Broker, r.Admin, r.Metrics, r.History, r.Faults)

	r.Metrics.Observe("queuebox_build_info",
		"[STABLE] Always 1. Replicas with different versions indicate an unfinished upgrade.",
		prometheus.Labels{"version": o.Version, "storage": db.Capabilities().Name}, func() int { return 1 })
	if err := r.Metrics.Register(o.Registry); err != nil {
		db.Abort()
		return nil, fmt.Errorf("register metrics: %w", err)
	}
	return r, nil
}

// Run runs the background work of all parts until ctx ends. It then aborts the storage calls in
// progress and waits for that work. It must be called exactly once, and does not close the store.
func (r *Replica) Run(ctx context.Context) {
	var wg sync.WaitGroup
	wg.Go(func() { r.Access.Run(ctx) })
	wg.Go(func() { r.History.Run(ctx) })
	wg.Go(func() { r.Faults.Run(ctx) })
	wg.Go(func() { r.Scheduler.Run(ctx) })
	r.Broker.Run(ctx)
	r.Catalog.Counts.Wait()
	wg.Wait()
}

// historyFlushTimeout limits how long writing the history can delay a shutdown.
const historyFlushTimeout = 2 * time.Second

// FlushHistory takes up to 2 seconds to write the rest of the queues' history, even if ctx has
// ended. A graceful shutdown calls it last, before it ends the context of Run.
func (r *Replica) FlushHistory(ctx context.Context) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), historyFlushTimeout)
	defer cancel()
	if err := r.History.Flush(ctx); err != nil {
		r.log.WarnContext(ctx, "cannot write the latest history of the queues; the console's charts will lack it", slog.Any("error", err))
	}
}
