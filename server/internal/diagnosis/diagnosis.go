// Package diagnosis explains why messages wait, for the explain command, the console and the
// metrics.
package diagnosis

import (
	"time"

	"github.com/queuebox/queuebox/internal/costcache"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/admin"
	"github.com/queuebox/queuebox/server/internal/broker"
	"github.com/queuebox/queuebox/server/internal/broker/presence"
	"github.com/queuebox/queuebox/server/internal/catalog"
	"github.com/queuebox/queuebox/server/internal/store"
	"github.com/queuebox/queuebox/server/internal/telemetry"
	"github.com/queuebox/queuebox/server/internal/telemetry/fault"
	"github.com/queuebox/queuebox/server/internal/telemetry/history"
)

// Config holds the options of a Diagnoser. Package options describes them.
type Config struct {
	Version     string
	Replica     string
	QueueLabels int
	// Now is the local clock.
	Now func() time.Time
}

// Diagnoser explains why messages wait, and reports the state of queues, workers and replicas. It
// changes no message.
type Diagnoser struct {
	// HasSource, if set, reports whether a source of this replica stores its events in a queue. The
	// relay sets it before the server starts.
	HasSource func(queue string) bool

	cfg     Config
	now     func() time.Time
	db      *store.DB
	access  *access.Control
	catalog *catalog.Catalog
	broker  *broker.Broker
	admin   *admin.Admin
	history *history.Log
	faults  *fault.Table

	// shared holds the history and the faults of all replicas. A load runs up to four statements.
	shared *costcache.Cache[struct{}, shared]
	// remoteWorkers holds the workers that the other replicas have reported.
	remoteWorkers *store.Cache[struct{}, presence.View]
	groups        *groupCache
	verdicts      verdicts
}

// New returns a Diagnoser, and adds the gauges of the queues to m.
func New(cfg Config, db *store.DB, ac *access.Control, cat *catalog.Catalog, b *broker.Broker, a *admin.Admin, m *telemetry.Metrics, h *history.Log, faults *fault.Table) *Diagnoser {
	dg := &Diagnoser{cfg: cfg, now: cfg.Now, db: db, access: ac, catalog: cat, broker: b, admin: a, history: h, faults: faults}
	dg.shared = &costcache.Cache[struct{}, shared]{Load: dg.loadShared, MinTTL: sharedTTL, Now: cfg.Now, Recovered: m.Recovered}
	dg.remoteWorkers = store.NewCache(cfg.Now, remoteWorkersTTL, store.StatementTimeout, dg.collectWorkers)
	dg.groups = &groupCache{Load: dg.countGroups, MinTTL: time.Second / 2, Now: cfg.Now, Recovered: m.Recovered}
	dg.verdicts.byQueue = map[int64]verdict{}
	cat.Counts.Surveyed = dg.examineSuspects
	cat.Counts.Active = h.Active
	m.Add(newQueueGauges(dg))
	return dg
}
