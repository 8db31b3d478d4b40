package schedule

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/time/rate"

	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/broker"
	"github.com/queuebox/queuebox/server/internal/catalog"
	"github.com/queuebox/queuebox/server/internal/store"
	"github.com/queuebox/queuebox/server/internal/telemetry"
	"github.com/queuebox/queuebox/server/internal/telemetry/fault"
	"github.com/queuebox/queuebox/storage"
)

// Config holds the options of a Scheduler. Package options describes them.
type Config struct {
	CreateQueues    bool
	QueueDefaults   storage.QueueSettings
	MaxSchedules    int
	MaxPayloadBytes int64
	// Lookup, if set, returns the grants and limits that the auth file now gives to identities, or nil
	// if there is no auth file.
	Lookup func([]auth.Identity) *auth.Principal
	Logger *slog.Logger
	// Now is the local clock.
	Now func() time.Time
}

// Scheduler stores and runs schedules, which enqueue a message at each of a series of times, called
// ticks. A method that takes a schedule's name fails with [api.ReasonScheduleNotFound] if there is no
// such schedule or queue. Changing a schedule from a file fails with [api.ReasonScheduleReadOnly].
type Scheduler struct {
	cfg     Config
	log     *slog.Logger
	now     func() time.Time
	db      *store.DB
	access  *access.Control
	catalog *catalog.Catalog
	broker  *broker.Broker
	faults  *fault.Table

	runner   *runner
	downtime downtime
	file     atomic.Pointer[File] // never nil
	zones    zoneCache
	// caller enqueues the ticks of stored schedules. The file's schedules have another principal, so
	// that stored ones cannot use up their share of the broker.
	caller        access.Caller
	filePrincipal *auth.Principal
	// storedTicks and storedFailureLog are shared by all stored schedules.
	storedTicks      *prometheus.CounterVec
	storedFailureLog rate.Sometimes
	// synced and listed are the database times of the latest sync and the latest complete one.
	synced, listed time.Time
	// suspensions holds those that the latest review reported. Only the job that calls sync uses it.
	suspensions map[ownedQueue]*suspension
}

// New returns a Scheduler, and adds to b the job that reads the schedules that other
// replicas have changed, reviews their owners and records the latest tick. The caller must call
// [Scheduler.Run].
func New(cfg Config, db *store.DB, ac *access.Control, cat *catalog.Catalog, b *broker.Broker, m *telemetry.Metrics, faults *fault.Table) *Scheduler {
	s := &Scheduler{
		cfg:              cfg,
		log:              cfg.Logger,
		now:              cfg.Now,
		db:               db,
		access:           ac,
		catalog:          cat,
		broker:           b,
		faults:           faults,
		downtime:         downtime{db: db},
		caller:           access.Caller{Principal: auth.Unrestricted("(schedules)")},
		filePrincipal:    auth.Unrestricted("(relay)"),
		storedFailureLog: rate.Sometimes{Interval: failureLogInterval},
	}
	s.runner = newRunner(s)
	s.file.Store(&File{})

	s.storedTicks = m.Enum("queuebox_stored_schedule_ticks_total",
		"Ticks of stored schedules that this replica handled, by outcome: `enqueued`, `duplicate`, `skipped` or "+
			"`missed`.",
		"status", TickStatuses()...)
	const help = "Stored schedules whose latest tick this replica could not enqueue. `schedules list` marks them."
	m.Observe("queuebox_stored_schedules_failing", help, nil, func() int {
		_, failing := s.runner.countStored()
		return failing
	})

	b.Jobs.Add("schedules", syncInterval, func(ctx context.Context) (bool, error) {
		err := s.sync(ctx)
		s.reviewOwners(ctx)
		return false, errors.Join(err, s.downtime.flush(ctx))
	})
	return s
}

// Run runs the schedules until ctx ends. It then waits for the enqueues of stored schedules.
// [Scheduler.RunFromFile] waits for those of the file's schedules.
func (s *Scheduler) Run(ctx context.Context) { s.runner.run(ctx) }
