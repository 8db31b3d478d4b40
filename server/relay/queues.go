package relay

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/queuebox/queuebox/internal/duration"
	"github.com/queuebox/queuebox/internal/retry"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/catalog"
	"github.com/queuebox/queuebox/server/internal/telemetry/fault"
	"github.com/queuebox/queuebox/storage"
)

// queueSpec has the options that select a stage's queue.
type queueSpec struct {
	// The queue that the stage enqueues to or claims from. Only one router or destination may consume a
	// queue.
	// Default: The stage's name.
	Queue string `yaml:"queue"`
	// [Settings of the queue](../guides/queue-settings.md#which-value-applies), applied at each start
	// and reload. Use 0 for no limit, and `{}` to withdraw all earlier settings.
	Settings *settingsSpec `yaml:"queue-settings"`
}

// settingsSpec holds the settings that the file declares for a queue. Its YAML keys are named after
// the flags of the "queues create" command.
type settingsSpec struct {
	Lease              *time.Duration `yaml:"lease"`
	MaxAttempts        *int32         `yaml:"max-attempts"`
	MaxAttemptDuration *time.Duration `yaml:"max-attempt-duration"`
	RetryMin           *time.Duration `yaml:"retry-min"`
	RetryMax           *time.Duration `yaml:"retry-max"`
	MaxInFlight        *int32         `yaml:"max-in-flight"`
	MaxClaimsPerSecond *float64       `yaml:"max-claims-per-second"`
	MaxMessages        *int64         `yaml:"max-messages"`
	Ordering           string         `yaml:"ordering"`
	CompletedRetention *time.Duration `yaml:"completed-retention"`
	DeadRetention      *time.Duration `yaml:"dead-retention"`

	MaxInFlightPerGroup        *int32   `yaml:"max-in-flight-per-group"`
	MaxClaimsPerSecondPerGroup *float64 `yaml:"max-claims-per-second-per-group"`
}

// declaration converts s, which may be nil.
func (s *settingsSpec) declaration() api.Settings {
	if s == nil {
		return api.Settings{}
	}
	d := api.Settings{
		DefaultLease:               s.Lease,
		MaxAttempts:                s.MaxAttempts,
		MaxAttemptDuration:         s.MaxAttemptDuration,
		MinBackoff:                 s.RetryMin,
		MaxBackoff:                 s.RetryMax,
		MaxInFlight:                s.MaxInFlight,
		MaxClaimsPerSecond:         s.MaxClaimsPerSecond,
		MaxMessages:                s.MaxMessages,
		CompletedRetention:         s.CompletedRetention,
		DeadRetention:              s.DeadRetention,
		MaxInFlightPerGroup:        s.MaxInFlightPerGroup,
		MaxClaimsPerSecondPerGroup: s.MaxClaimsPerSecondPerGroup,
	}
	if s.Ordering != "" {
		d.Ordering = new(orderingMode(s.Ordering))
	}
	return d
}

// queuePlan collects the requirements on one queue from all the sources, routers, destinations and
// schedules that use it.
type queuePlan struct {
	// path is the YAML path to report if the queue cannot be created.
	path     string
	settings *settingsSpec
	// declared is set once the queue has received settings. They are not sent again, because a
	// replica with a newer file may have replaced them.
	declared atomic.Bool
	// rejected is set if the queue keeps a source's rejected events.
	rejected bool
	// attempts is the lowest default for max-attempts. The server's default applies if it allows more.
	attempts int32
	// consumer is the YAML path of the router or destination that claims from the queue.
	consumer string
	// retention is the longest need of the stages. Its Source is the YAML path of an option.
	retention catalog.RetentionNeed
	// samples has one example message for each schedule that uses the queue. validate checks them,
	// so that an invalid payload or attribute prevents startup.
	samples []sampleMessage
}

type sampleMessage struct {
	path    string
	message storage.NewMessage
}

type queuePlans map[string]*queuePlan

// use records that the stage configured by s uses spec.Queue. The field argument is the name of the
// option that selects the queue, for use in error messages.
func (plans queuePlans) use(s *Section, field string, spec queueSpec) (*queuePlan, error) {
	if spec.Queue == "" {
		return nil, s.Errorf(field, "is required")
	}
	p := plans[spec.Queue]
	if p == nil {
		p = &queuePlan{path: joinPath(s.path, field)}
		plans[spec.Queue] = p
	}
	if spec.Settings == nil {
		return p, nil
	}
	if p.settings != nil {
		return nil, s.Errorf("queue-settings", "%s already configures queue %q; remove one of them", p.path, spec.Queue)
	}
	if o := spec.Settings.Ordering; o != "" && orderingMode(o) == 0 {
		return nil, s.Errorf("queue-settings.ordering", "is %q; use skip-dead or block-on-dead", o)
	}
	p.settings = spec.Settings
	p.path = joinPath(s.path, "queue-settings")
	return p, nil
}

// consume is like use, for a stage that claims the queue's messages.
func (plans queuePlans) consume(s *Section, spec queueSpec) (*queuePlan, error) {
	p, err := plans.use(s, "queue", spec)
	if err != nil {
		return nil, err
	}
	if p.consumer != "" {
		return nil, s.Errorf("queue", "%s already consumes queue %q, and each message would reach only one of them; use a router to copy messages", p.consumer, spec.Queue)
	}
	p.consumer = s.path
	return p, nil
}

// deduplicate records that the queue must keep idempotency keys for at least period. The arguments
// s and field identify the option that requires this, for use in error messages.
func (p *queuePlan) deduplicate(s *Section, field string, period time.Duration) catalog.RetentionNeed {
	need := catalog.RetentionNeed{Period: period, Source: joinPath(s.path, field)}
	if period > p.retention.Period {
		p.retention = need
	}
	return need
}

func orderingMode(name string) storage.OrderingMode {
	switch name {
	case "skip-dead":
		return storage.OrderingSkipDead
	case "block-on-dead":
		return storage.OrderingBlockOnDead
	default:
		return 0
	}
}

// validate finds the mistakes in the configuration. It does not read the database, because a tenant
// must not be able to prevent a start or reload.
func (plans queuePlans) validate(r *Relay) error {
	for _, name := range slices.Sorted(maps.Keys(plans)) {
		p := plans[name]
		for i := range p.samples {
			if err := api.ValidateMessage(p.samples[i].message, r.MaxPayloadBytes); err != nil {
				return fmt.Errorf("%s: %w", p.samples[i].path, err)
			}
		}
		s, err := api.QueueSpec{Name: name, Settings: p.settings.declaration()}.NewSettings(p.defaults(r.QueueDefaults))
		if err != nil {
			return fmt.Errorf("%s: cannot prepare queue %q: %w", p.path, name, err)
		}
		if err := checkRetention(p.retention, name, &s, false); err != nil {
			return err
		}
	}
	return nil
}

// prepare returns the named queue. It creates the queue if it is missing, and declares the file's
// queue-settings if that is still to be done.
func (plans queuePlans) prepare(ctx context.Context, r *Relay, name string) (storage.Queue, error) {
	p := plans[name]
	q, err := r.admin.GetQueue(ctx, r.caller, name)
	if reasonOf(err) == api.ReasonQueueNotFound || (err == nil && p.undeclared()) {
		q, err = p.declare(ctx, r, name)
	}
	if err == nil && q.MaxAttempts != 0 && q.MaxAttempts < p.attempts && api.HasDefaultAttempts(&q.QueueSettings) {
		q, err = r.admin.RaiseDefaultAttempts(ctx, r.caller, name, p.attempts) // the queue is older than its destination
	}
	if err != nil {
		return q, fmt.Errorf("%s: cannot prepare queue %q: %w", p.path, name, err)
	}
	return q, nil
}

func (p *queuePlan) undeclared() bool { return p.settings != nil && !p.declared.Load() }

// declare creates or configures the queue, and logs the queue-settings that do not take effect.
func (p *queuePlan) declare(ctx context.Context, r *Relay, name string) (storage.Queue, error) {
	var declaration *api.Settings
	if p.settings != nil {
		declaration = new(p.settings.declaration())
	}
	res, err := r.admin.ConfigureQueue(ctx, r.caller, name, declaration, p.defaults(r.QueueDefaults))
	if reasonOf(err) == api.ReasonInvalidArgument {
		// A tenant's schedule may need a longer retention, and must not disable the stage.
		r.Logger.WarnContext(ctx, "queue-settings were refused; the queue keeps its settings", "queue", name, "error", err)
		res.Queue, err = r.admin.GetQueue(ctx, r.caller, name)
	}
	if err != nil {
		return res.Queue, err
	}
	p.declared.Store(true)
	for _, d := range res.Differences {
		r.Logger.WarnContext(ctx, "an operator's setting overrides queue-settings; 'queues update --reset' gives it back",
			"queue", name, "setting", d.Field, "declared", d.Declared, "stored", d.Stored)
	}
	return res.Queue, nil
}

// declareRest declares the queue-settings of the stages that a reload has left running.
func (plans queuePlans) declareRest(ctx context.Context, r *Relay) {
	for _, name := range slices.Sorted(maps.Keys(plans)) {
		if !plans[name].undeclared() {
			continue
		}
		_, err := plans.prepare(ctx, r, name)
		if err != nil {
			r.Logger.WarnContext(ctx, "cannot apply queue-settings; reload the configuration to try again", "error", err)
		}
		if reasonOf(err) == api.ReasonStorageUnavailable {
			return // each further call could wait as long
		}
	}
}

// prepareQueue is prepare with the latest settings, which a reload changes without a restart.
func (s *stage) prepareQueue(ctx context.Context, name string) (storage.Queue, error) {
	if latest := *s.relay.plans.Load(); latest[name] != nil {
		return latest.prepare(ctx, s.relay, name)
	}
	return s.config.queues.prepare(ctx, s.relay, name) // a reload has removed the stage
}

// repairInterval is how often a disabled stage checks its queues.
const repairInterval = 5 * time.Second

// check creates the missing queues of a stage. It disables the stage if that fails or if a schedule's
// queue forgets idempotency keys too early, and otherwise enables it.
func (s *stage) check(ctx context.Context) {
	q, err := s.prepareQueue(ctx, s.queue)
	if err == nil && s.kind == KindSource {
		s.coverDedupWindow(ctx, &q)
	} else if err == nil {
		err = checkRetention(s.retention, s.queue, &q.QueueSettings, true)
	}
	for i := 0; i < len(s.otherQueues) && err == nil; i++ {
		_, err = s.prepareQueue(ctx, s.otherQueues[i])
	}

	var problem *api.Error
	if err != nil {
		problem = &api.Error{Reason: api.ReasonStorageUnavailable, Message: err.Error()}
		if cause, ok := errors.AsType[*api.Error](err); ok {
			problem.Message = "cannot prepare a queue: " + cause.Message // observers see this text
		}
	}

	if problem == nil {
		s.clear(api.CauseStageDisabled)
	} else {
		s.raise(fault.Fault{Cause: api.CauseStageDisabled, Grace: fault.UsualGrace, Description: fmt.Sprintf("The %s %q is disabled: %s.", s.kind, s.name, problem.Message)})
	}

	switch previous := s.disabled.Swap(problem); {
	case ctx.Err() != nil: // the relay is stopping
	case problem != nil && (previous == nil || previous.Message != problem.Message):
		s.log.ErrorContext(ctx, "relay stage disabled until its queue is repaired", "error", s.errorText(err))
	case problem == nil && previous != nil:
		s.log.InfoContext(ctx, "relay stage enabled")
	}

	if s.definition != nil {
		s.relay.scheduler.SetDisabled(s.definition, s.disabledError())
	}
}

// coverDedupWindow raises the retention of a source's queue to the source's dedup-window. If someone
// has chosen a shorter one, it reports that. The source runs in either case, because a possible
// duplicate is better than a lost event.
func (s *stage) coverDedupWindow(ctx context.Context, q *storage.Queue) {
	settings := q.QueueSettings
	if api.RaiseRetention(settings, s.retention.Period) != settings {
		raised, err := s.relay.admin.RaiseRetention(ctx, s.relay.caller, s.queue, s.retention.Period)
		if err != nil {
			s.failed(ctx, "cannot raise the queue's retention", err)
		} else {
			settings = raised.QueueSettings
		}
	}
	short := checkRetention(s.retention, s.queue, &settings, true)
	wasShort := s.shortRetention.Swap(short != nil)
	if short == nil {
		s.clear(api.CauseRetentionTooShort)
		return
	}
	s.raise(fault.Fault{Cause: api.CauseRetentionTooShort, Description: fmt.Sprintf("Source %q may store duplicates: %v.", s.name, short)})
	if !wasShort {
		s.log.WarnContext(ctx, "relay source may store duplicates", "error", short)
	}
}

// awaitRetention returns when a source's queue covers its dedup-window or ctx has ended.
func (s *stage) awaitRetention(ctx context.Context) {
	for s.shortRetention.Load() && retry.Sleep(ctx, repairInterval) == nil {
		if q, err := s.prepareQueue(ctx, s.queue); err == nil {
			s.coverDedupWindow(ctx, &q)
		}
	}
}

// prepareMoves creates the missing queues to which c moves running sources. Without its queue, such
// a source would start to refuse events, so a failure must stop the reload.
func (r *Relay) prepareMoves(ctx context.Context, c *Config) error {
	running := r.config.Load().sources
	for _, s := range c.sources {
		moves := func(old *Source) bool {
			return old.name == s.name && old.queue != s.queue && old.disabledError() == nil
		}
		if !slices.ContainsFunc(running, moves) {
			continue
		}
		_, err := r.admin.GetQueue(ctx, r.caller, s.queue)
		if reasonOf(err) == api.ReasonQueueNotFound {
			_, err = c.queues[s.queue].declare(ctx, r, s.queue)
		}
		if err != nil {
			return fmt.Errorf("sources.%s.queue: cannot prepare queue %q: %w", s.name, s.queue, err)
		}
	}
	return nil
}

// disabledError returns the reason why the stage is disabled, or nil.
func (s *stage) disabledError() error {
	if problem := s.disabled.Load(); problem != nil {
		return problem
	}
	return nil
}

// awaitRepair returns when the stage is enabled or ctx has ended.
func (s *stage) awaitRepair(ctx context.Context) {
	for s.disabled.Load() != nil && retry.Sleep(ctx, repairInterval) == nil {
		s.check(ctx)
	}
}

// withQueues runs a broker call that enqueues ms with ExistingQueuesOnly set. If one of their queues
// has been deleted, withQueues creates that queue with the configured settings and repeats the
// call. Letting the broker create the queue implicitly would apply the server's defaults.
func (s *stage) withQueues(ctx context.Context, ms []storage.NewMessage, call func(access.Caller) error) error {
	c := s.caller()
	missing := call(c)
	if reasonOf(missing) != api.ReasonQueueNotFound {
		return missing
	}
	prepared := map[string]bool{}
	for i := range ms {
		if name := ms[i].Queue; !prepared[name] {
			if !s.recreateQueue(ctx, name) {
				return missing
			}
			prepared[name] = true
		}
	}
	return call(c)
}

// recreateQueue creates a deleted queue with the configured settings, and reports whether it exists.
func (s *stage) recreateQueue(ctx context.Context, name string) bool {
	_, err := s.prepareQueue(ctx, name)
	if err != nil {
		s.failed(ctx, "cannot re-create a deleted queue", err)
	}
	return err == nil
}

// defaults adapts the server's default settings to what the queue's stages need.
func (p *queuePlan) defaults(s storage.QueueSettings) storage.QueueSettings {
	if s.MaxAttempts != 0 {
		s.MaxAttempts = max(s.MaxAttempts, p.attempts)
	}
	if p.rejected {
		s.Ordering = storage.OrderingSkipDead
		s.DeadRetention = 0
	}
	s.CompletedRetention = max(s.CompletedRetention, p.retention.Period)
	if s.DeadRetention != 0 {
		s.DeadRetention = max(s.DeadRetention, p.retention.Period)
	}
	return s
}

// checkRetention fails if s keeps completed or dead messages for less than needed. Both periods
// matter because an idempotency key is deleted with its message.
func checkRetention(need catalog.RetentionNeed, name string, s *storage.QueueSettings, exists bool) error {
	flag, kept := "completed-retention", s.CompletedRetention
	if s.DeadRetention > 0 && s.DeadRetention < kept {
		flag, kept = "dead-retention", s.DeadRetention
	}
	if kept >= need.Period {
		return nil
	}
	needed := duration.Format(need.Period)
	if parsed, err := duration.Parse(needed); err != nil || parsed != need.Period {
		needed = need.Period.String() // duration.Format lost precision, so suggest the exact value
	}
	remedy := fmt.Sprintf("set queue-settings.%s to %s", flag, needed)
	if exists {
		remedy = fmt.Sprintf("run 'queuebox-server queues update %s --%s=%s'", name, flag, needed)
	}
	return fmt.Errorf("%s: is %s, but queue %q has a %s of %s, after which it forgets idempotency keys; lower %s, or %s",
		need.Source, needed, name, flag, duration.Format(kept), need.Source, remedy)
}

// reasonOf returns the reason of a broker error, or "" if err is nil.
func reasonOf(err error) api.Reason {
	if err == nil {
		return ""
	}
	return api.AsError(err).Reason
}
