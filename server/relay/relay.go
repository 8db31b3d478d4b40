// Package relay moves messages between queues and other systems:
//
//	external system -> source -> queue -> router -> queue -> destination -> external system
//
// A source (source.go) enqueues incoming events. A router (router.go) copies a message to other
// queues and completes the original in the same transaction. A destination (destination.go) sends a
// message and then completes it. Routers and destinations share one worker loop (worker.go). A
// schedule (schedule.go) enqueues a message at fixed times. These four components are called
// stages. They keep all durable state in queues, through package broker, and can run on every
// replica.
//
// The subpackages webhook, kafka, amqp and nats each implement a [Protocol]. The stages are
// described in docs/reference/relay.md.
package relay

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/queuebox/queuebox/internal/redact"
	"github.com/queuebox/queuebox/internal/retry"
	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/admin"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker"
	"github.com/queuebox/queuebox/server/internal/catalog"
	"github.com/queuebox/queuebox/server/internal/diagnosis"
	"github.com/queuebox/queuebox/server/internal/replica"
	"github.com/queuebox/queuebox/server/internal/schedule"
	"github.com/queuebox/queuebox/server/internal/store"
	"github.com/queuebox/queuebox/server/internal/telemetry"
	"github.com/queuebox/queuebox/server/internal/telemetry/fault"
	"github.com/queuebox/queuebox/storage"
)

// Options holds the settings of a Relay. Package server sets them.
type Options struct {
	Logger   *slog.Logger
	Registry prometheus.Registerer
	// QueueDefaults and MaxPayloadBytes must match the broker's configuration.
	QueueDefaults   storage.QueueSettings
	MaxPayloadBytes int64
	// StopTimeout limits how long stages take to stop on shutdown.
	StopTimeout time.Duration
}

// Relay runs the stages of a Config on one replica.
type Relay struct {
	Options

	db        *store.DB
	telemetry *telemetry.Metrics
	faults    *fault.Table
	access    *access.Control
	catalog   *catalog.Catalog
	broker    *broker.Broker
	admin     *admin.Admin
	scheduler *schedule.Scheduler
	diagnoser *diagnosis.Diagnoser

	caller  access.Caller
	metrics *metrics
	now     func() time.Time

	// config is the configuration in effect. It is never nil.
	config atomic.Pointer[Config]
	// loaded is the time of the start or of the latest reload.
	loaded atomic.Pointer[time.Time]
	// plans holds the queues of config. A reload sets it first, to prepare the new stages.
	plans atomic.Pointer[queuePlans]
	// mu serializes Start, Reload and Stop. running holds the stages that have started and may not
	// have finished, including those that a reload has retired.
	mu      sync.Mutex
	running []*stage
	started bool
	// startedOnce is closed when Start first succeeds.
	startedOnce chan struct{}
}

// New returns a Relay without querying the database. A nil Config has no stages. Only package server
// can call it; programs set server.Config.Relay and use server.Server.Relay.
func New(c *Config, parts *replica.Replica, opts Options) (*Relay, error) {
	r := &Relay{
		Options:   opts,
		db:        parts.DB,
		telemetry: parts.Metrics,
		faults:    parts.Faults,
		access:    parts.Access,
		catalog:   parts.Catalog,
		broker:    parts.Broker,
		admin:     parts.Admin,
		scheduler: parts.Scheduler,
		diagnoser: parts.Diagnoser,
		caller:    access.Caller{Principal: auth.Unrestricted("(relay)")},
		now:       time.Now, //nolint:forbidigo // measures intervals only

		startedOnce: make(chan struct{}),
	}

	if c == nil {
		c = &Config{}
	}
	r.metrics = newMetrics(r)
	r.attach(c)
	r.config.Store(c)
	if err := opts.Registry.Register(r.metrics); err != nil {
		return nil, fmt.Errorf("register metrics: %w", err)
	}

	r.diagnoser.HasSource = r.hasSource
	parts.ReplayRejected = r.replayRejected
	return r, nil
}

// attach connects the new stages of c to the relay and the broker.
func (r *Relay) attach(c *Config) {
	// A stage can outlive c, so it must not keep the other stages of c in memory.
	shared := &Config{queues: c.queues, redactor: c.redactor}
	r.plans.Store(&shared.queues)
	for _, s := range c.stages() {
		if s.base().relay == nil {
			s.base().attach(r, shared)
			s.initMetrics()
		}
	}
	r.setSchedules(c)
	needs := map[string]catalog.RetentionNeed{}
	defaults := map[string]storage.QueueSettings{}
	for name, plan := range c.queues {
		needs[name] = plan.retention
		defaults[name] = plan.defaults(r.QueueDefaults)
	}
	r.catalog.SetDefaults(defaults)
	r.catalog.RequireRetention(needs)
}

// Start creates the missing queues and starts the stages. It fails only for a mistake in the
// configuration. A stage whose queue cannot be created, or a schedule whose queue has too short a
// retention, is disabled until that is repaired. After a success, the caller must call Stop; ending
// ctx does not stop the stages.
func (r *Relay) Start(ctx context.Context) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	c := r.config.Load()
	if err := c.queues.validate(r); err != nil {
		return err
	}
	r.started = true
	r.apply(ctx, c)
	select {
	case <-r.startedOnce:
	default:
		close(r.startedOnce)
	}
	return nil
}

// Started returns a channel that is closed when Start has succeeded. Reload fails before then.
func (r *Relay) Started() <-chan struct{} { return r.startedOnce }

// Reload replaces the stages whose configuration has changed, and leaves the others running. A
// replaced or removed stage finishes its messages in the background. If Reload returns an error,
// no stage has changed.
func (r *Relay) Reload(ctx context.Context, c *Config) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.started {
		return errors.New("the relay is not running")
	}
	if err := c.queues.validate(r); err != nil {
		return err
	}
	if err := r.prepareMoves(ctx, c); err != nil {
		return err
	}
	old := r.config.Load()
	keepUnchanged(c.sources, old.sources)
	keepUnchanged(c.routers, old.routers)
	keepUnchanged(c.destinations, old.destinations)
	// A schedule that waits for the database clock starts afresh, which is how an operator ends the wait.
	keepUnchanged(c.schedules, slices.DeleteFunc(slices.Clone(old.schedules), (*scheduleStage).waitsForClock))
	r.attach(c)
	r.apply(ctx, c)
	return nil
}

// ReportReload records the result of reading and reloading the configuration. A failure is part of
// every queue's diagnosis until a reload succeeds.
func (r *Relay) ReportReload(err error) {
	if err == nil {
		r.faults.Clear(api.CauseReloadFailed, "relay")
		return
	}
	r.faults.Raise(fault.Fault{
		Cause: api.CauseReloadFailed, Subject: "relay", Detail: "Error: " + redact.Text(err.Error()) + ".",
		Description: "The relay's configuration could not be reloaded, so the previous version is still in use. Correct the file and send SIGHUP again.",
	})
}

// Stop stops the stages from taking new messages and waits for the messages in progress. After 80%
// of StopTimeout, it interrupts the remaining work and releases the claimed messages. An
// interrupted attempt does not count toward the message's attempt limit.
func (r *Relay) Stop() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, s := range r.running {
		s.endIntake()
		defer time.AfterFunc(r.StopTimeout*8/10, s.endWork).Stop()
		defer time.AfterFunc(r.StopTimeout, s.endSettle).Stop()
	}
	for _, s := range r.running {
		<-s.done
	}
	r.running = nil
	r.started = false
}

// ServeHTTP passes a request for POST /inbox/NAME to the webhook source with that name.
func (r *Relay) ServeHTTP(w http.ResponseWriter, req *http.Request) {
	switch s := r.webhookSource(req); {
	case s == nil:
		http.Error(w, "no webhook source has this address; use /inbox/NAME", http.StatusNotFound)
	case req.Method != http.MethodPost:
		w.Header().Set("Allow", http.MethodPost)
		http.Error(w, "send webhooks with POST", http.StatusMethodNotAllowed)
	default:
		s.webhook.ServeWebhook(w, req, s)
	}
}

// Verifies reports whether a request is for a webhook source that verifies a secret.
func (r *Relay) Verifies(req *http.Request) bool {
	s := r.webhookSource(req)
	return s != nil && s.webhook.Verifies()
}

// webhookSource returns the source that a request addresses, or nil.
func (r *Relay) webhookSource(req *http.Request) *Source {
	name, ok := strings.CutPrefix(req.URL.Path, "/inbox/")
	for _, s := range r.config.Load().sources {
		if ok && s.name == name && s.webhook != nil {
			return s
		}
	}
	return nil
}

// runner is a source, router, destination or schedule.
type runner interface {
	base() *stage
	// initMetrics creates the stage's time series with the value zero. Prometheus would miss the
	// first increment of a counter that did not exist before.
	initMetrics()
	// run returns when the stage has stopped.
	run(phases)
	// describe adds the details of this kind of stage to its status.
	describe(*StageStatus)
}

// stage holds the fields that sources, routers, destinations and schedules have in common.
type stage struct {
	lifecycle

	kind        Kind
	name, queue string
	// otherQueues lists the queues besides queue to which the stage enqueues.
	otherQueues []string
	retention   catalog.RetentionNeed
	definition  *schedule.Definition // set only for a schedule
	gracePeriod time.Duration        // set only for a router or destination

	// The following fields are set by attach.
	relay  *Relay
	config *Config
	log    *slog.Logger

	// replaced is set, under faultMu, once the stage's faults belong to its successor.
	faultMu  sync.RWMutex
	replaced bool
	// disabled says why the stage cannot start, or is nil.
	disabled atomic.Pointer[api.Error]
	// shortRetention is set while a source's queue does not cover its dedup-window.
	shortRetention atomic.Bool
	// lastFailure is the most recent error, for StageStatus.
	lastFailure atomic.Pointer[failure]
	// logged maps each action of stage.failed to the time of its last log entry.
	logged sync.Map
}

type failure struct {
	text string
	at   time.Time
}

func (s *stage) base() *stage { return s }

func (s *stage) attach(r *Relay, c *Config) {
	s.relay = r
	s.config = c
	s.log = r.Logger.With(string(s.kind), s.name)
	if s.kind != KindSchedule {
		r.metrics.transformFailures.WithLabelValues(string(s.kind))
	}
}

// errorText returns the text of err with the configured secrets redacted. An error can contain a
// secret if it quotes a response from an external system.
func (s *stage) errorText(err error) string {
	return strings.ToValidUTF8(strings.ReplaceAll(s.config.redactor.Replace(err.Error()), "\x00", ""), "\uFFFD")
}

// failureLogInterval is the minimum time between two log lines about one action of a stage.
const failureLogInterval = 10 * time.Second

// failed records an error in the stage's status and, at a limited rate for each action, in the log.
// action must be a constant.
func (s *stage) failed(ctx context.Context, action string, err error) {
	f := &failure{text: action + ": " + s.errorText(err), at: s.relay.now()}
	if last, ok := s.logged.Load(action); !ok || f.at.Sub(last.(time.Time)) >= failureLogInterval {
		s.logged.Store(action, f.at)
		s.log.WarnContext(ctx, "relay error", "error", f.text)
	}
	s.lastFailure.Store(f)
}

// countTransformFailure increments the metric of failed transforms. Stages pass it to
// transform.apply as a callback.
func (s *stage) countTransformFailure() {
	s.relay.metrics.transformFailures.WithLabelValues(string(s.kind)).Inc()
}

// backoff paces the retries of a call to the broker.
func backoff() retry.Policy {
	return retry.Policy{Delay: 50 * time.Millisecond, MaxDelay: 2 * time.Second, JitterPercent: 20}
}
