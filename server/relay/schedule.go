package relay

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"strings"
	"sync/atomic"
	"time"

	"github.com/queuebox/queuebox/internal/duration"
	"github.com/queuebox/queuebox/internal/retry"
	"github.com/queuebox/queuebox/server/broker"
	"github.com/queuebox/queuebox/storage"
)

const (
	// Each message of a schedule has these attributes: the schedule's name, and the time in UTC for
	// which the message was scheduled (its tick).
	scheduleAttribute, tickAttribute = "schedule", "scheduled-time"

	// keyMargin allows for the time between reading the clock and committing an enqueue. A replica
	// may start to enqueue a scheduled message up to CatchUp late. To detect that another replica has
	// already enqueued it, the queue must keep idempotency keys for CatchUp plus keyMargin (SC2).
	keyMargin = 30 * time.Minute
	// tickTimeout limits one attempt to enqueue a scheduled message, including reading the database
	// clock.
	tickTimeout = time.Minute
	// maxMissedCount limits how many missed scheduled times (ticks) are counted. Without a limit,
	// counting could take a long time if the clock jumps far forward.
	maxMissedCount = 100_000

	// Values of the "status" metric label, which tells what happened to a scheduled message.
	tickEnqueued, tickDuplicate, tickSkipped, tickMissed = "enqueued", "duplicate", "skipped", "missed"
)

func tickStatuses() []string { return []string{tickEnqueued, tickDuplicate, tickSkipped, tickMissed} }

type scheduleSpec struct {
	Queue       queueSpec         `yaml:",inline"`
	Cron        string            `yaml:"cron"`
	Every       time.Duration     `yaml:"every"`
	TimeZone    string            `yaml:"time-zone"`
	Payload     string            `yaml:"payload"`
	ContentType string            `yaml:"content-type"`
	Attributes  map[string]string `yaml:"attributes"`
	CatchUp     time.Duration     `yaml:"catch-up"`
	Missed      string            `yaml:"missed"`
	Overlap     string            `yaml:"overlap"`
}

// schedule enqueues a message at each of a series of times, called ticks. There is no leader: every
// replica enqueues every tick, and the tick's idempotency key ensures that only the first enqueue
// adds a message (SC1).
type schedule struct {
	stage

	spec        scheduleSpec
	description string
	zone        *time.Location
	next        ticks

	// clockOffset is the database time minus the local time, in nanoseconds. It is used only to
	// compute StageStatus.NextRun.
	clockOffset atomic.Int64
	// done is the time up to which this replica has handled all scheduled times (ticks). It never
	// decreases, so no tick is repeated if the clock moves back. Only the goroutine that executes
	// run accesses it.
	done time.Time
}

func parseSchedule(c *Config, s *Section) (*schedule, error) {
	sc := &schedule{spec: scheduleSpec{Queue: queueSpec{Queue: s.Name}, CatchUp: 10 * time.Minute, Missed: "latest", Overlap: "allow"}}
	spec := &sc.spec
	if err := s.Decode(spec); err != nil {
		return nil, err
	}
	sc.kind, sc.name, sc.queue = KindSchedule, s.Name, spec.Queue.Queue
	switch {
	case spec.CatchUp < time.Minute || spec.CatchUp > 366*24*time.Hour:
		return nil, s.Errorf("catch-up", "is %s; use 1m to 366d", duration.Format(spec.CatchUp))
	case spec.Missed != "latest" && spec.Missed != "all":
		return nil, s.Errorf("missed", "is %q; use latest or all", spec.Missed)
	case spec.Overlap != "allow" && spec.Overlap != "wait" && spec.Overlap != "skip":
		return nil, s.Errorf("overlap", "is %q; use allow, wait or skip", spec.Overlap)
	}
	for _, name := range []string{scheduleAttribute, tickAttribute} {
		if _, set := spec.Attributes[name]; set {
			return nil, s.Errorf("attributes."+name, "is set by the server; use another name")
		}
	}
	if err := sc.parseTicks(s); err != nil {
		return nil, err
	}
	plan, err := c.queues.use(s, "queue", spec.Queue)
	if err != nil {
		return nil, err
	}
	plan.deduplicate(s, "catch-up plus "+duration.Format(keyMargin), spec.CatchUp+keyMargin)
	plan.samples = append(plan.samples, sampleMessage{s.path, sc.message(time.Unix(0, 0))})
	return sc, nil
}

func (s *schedule) parseTicks(section *Section) (err error) {
	spec := &s.spec
	// Reject the zone "Local", which could differ between replicas.
	if s.zone, err = time.LoadLocation(spec.TimeZone); err != nil || spec.TimeZone == "Local" {
		return section.Errorf("time-zone", "is %q; use an IANA name such as Europe/Berlin", spec.TimeZone)
	}
	switch {
	case (spec.Cron == "") == (spec.Every == 0):
		return section.Errorf("", `set exactly one of the options "cron" and "every"`)
	case spec.Cron != "":
		if s.next, err = cronTicks(spec.Cron, s.zone); err != nil {
			return section.Errorf("cron", "%q is invalid: %w", spec.Cron, err)
		}
		s.description = strings.Join(append(strings.Fields(spec.Cron), s.zone.String()), " ")
	case spec.TimeZone != "":
		return section.Errorf("time-zone", `has no effect on an interval; remove it, or use "cron" instead of "every"`)
	case spec.Every%time.Second != 0:
		return section.Errorf("every", "is %s; use a whole number of seconds", duration.Format(spec.Every))
	default:
		s.next, s.description = intervalTicks(spec.Every), "every "+duration.Format(spec.Every)
	}
	return nil
}

func (s *schedule) initMetrics() {
	for _, status := range tickStatuses() {
		s.count(status, 0)
	}
}

func (s *schedule) count(status string, n int) {
	s.relay.metrics.scheduleTicks.WithLabelValues(s.name, status).Add(float64(n))
}

func (s *schedule) describe(st *StageStatus) {
	st.Schedule, st.Counts = s.description, s.relay.metrics.counts(s.relay.metrics.scheduleTicks, s.name, tickStatuses())
	st.NextRun = s.next(s.relay.now().Add(time.Duration(s.clockOffset.Load()))).In(s.zone)
}

func (s *schedule) run(p phases) {
	for p.intake.Err() == nil {
		for range backoff().Attempts(p.intake) {
			wait, err := s.step(p.work)
			if err == nil {
				_ = retry.Sleep(p.intake, wait) // the outer loop checks the context
				break
			}
			if p.work.Err() == nil {
				s.failed(p.work, "cannot enqueue a tick", err)
			}
		}
	}
}

// step reads the database clock and enqueues at most one scheduled message. It returns how long to
// wait before the next call. It leaves retries to the caller, so that every attempt starts with a
// new reading of the clock (SC2).
func (s *schedule) step(ctx context.Context) (wait time.Duration, _ error) {
	ctx, cancel := context.WithTimeout(ctx, tickTimeout)
	defer cancel()
	info, err := s.relay.Broker.Info(ctx, s.relay.caller)
	if err != nil {
		return 0, err
	}
	s.clockOffset.Store(int64(info.Now.Sub(s.relay.now())))
	if behind := s.done.Sub(info.Now); behind > time.Minute {
		s.failed(ctx, "waiting for the database clock", fmt.Errorf("the database clock moved backward and is now %s behind the schedule's last tick", duration.Format(behind.Round(time.Second))))
	}
	tick := s.pick(ctx, info.Now)
	// The local timer does not notice if the database clock jumps forward, and a tick is dropped
	// once it is more than CatchUp late. Sleep for at most half of CatchUp, so that the database
	// clock is read again soon after a jump.
	if wait = s.spec.CatchUp / 2; tick.IsZero() {
		return wait, nil
	} else if tick.After(info.Now) {
		return min(wait, tick.Sub(info.Now)), nil
	}
	status, err := s.enqueue(ctx, tick)
	if err == nil {
		s.done = tick
		s.count(status, 1)
	}
	return 0, err
}

// pick returns the next scheduled time (tick) to enqueue, which may be in the future, or the zero
// time if there is none. It advances s.done to skip the ticks that are more than CatchUp late. If
// the "missed" option is "latest", it also skips all due ticks except the most recent (SC3).
func (s *schedule) pick(ctx context.Context, now time.Time) time.Time {
	from := later(s.done, now.Add(-s.spec.CatchUp))
	tick := s.next(from)
	for s.spec.Missed == "latest" && !tick.IsZero() {
		following := s.next(tick)
		if following.IsZero() || following.After(now) {
			break
		}
		from, tick = tick, following
	}
	// Count the missed ticks. The first call (s.done is zero) counts none, because another process
	// has usually enqueued the ticks that were due before this replica started the schedule.
	missed := 0
	for t := s.next(cmp.Or(s.done, from)); !t.IsZero() && !t.After(from) && missed < maxMissedCount; t = s.next(t) {
		missed++
	}
	if s.done = from; missed > 0 {
		s.count(tickMissed, missed)
		s.log.WarnContext(ctx, "this replica missed ticks of a schedule", "count", missed)
	}
	return tick
}

// message returns the message to enqueue for the scheduled time tick.
func (s *schedule) message(tick time.Time) broker.NewMessage {
	// The idempotency key built here cannot collide with a key from a source. This key has a slash
	// before its first colon. A source's keys start with "NAME:", and NAME cannot contain a slash.
	prefix, at := "schedule/"+s.name, tick.UTC().Format(time.RFC3339)
	m := broker.NewMessage{
		Queue: s.queue, Payload: []byte(s.spec.Payload), ContentType: s.spec.ContentType, IdempotencyKey: prefix + "/" + at,
		Attributes: map[string]string{scheduleAttribute: s.name, tickAttribute: at},
		// AvailableTime keeps workers from claiming the message early if the database clock has
		// moved back since step read it.
		AvailableTime: tick,
	}
	maps.Copy(m.Attributes, s.spec.Attributes)
	if s.spec.Overlap != "allow" {
		m.OrderingKey = prefix // keeps the schedule's messages from running concurrently (SC5)
	}
	return m
}

// enqueue makes one attempt to enqueue the message for the scheduled time tick. The status is one
// of the values of tickStatuses.
func (s *schedule) enqueue(ctx context.Context, tick time.Time) (status string, _ error) {
	m := s.message(tick)
	if s.spec.Overlap == "skip" {
		switch key, err := s.unfinishedKey(ctx, m.OrderingKey); {
		case err != nil && reasonOf(err) != broker.ReasonQueueNotFound: // withQueues re-creates a deleted queue
			return "", err
		case key == m.IdempotencyKey:
			return tickDuplicate, nil
		case key != "":
			return tickSkipped, nil
		}
	}
	var res broker.EnqueueResult
	err := s.withQueues(ctx, []broker.NewMessage{m}, func(c broker.Caller) (err error) {
		res, err = s.relay.Broker.EnqueueOne(ctx, c, m)
		return err
	})
	switch {
	case reasonOf(err) == broker.ReasonIdempotencyKeyReused:
		return tickDuplicate, nil // enqueued by a replica with a different configuration
	case err != nil:
		return "", err
	case res.Items[0].Status == storage.EnqueueDuplicate:
		return tickDuplicate, nil
	case res.Now.Sub(tick) >= s.spec.CatchUp+keyMargin:
		// The enqueue committed very late. Another replica's message for this tick may already have
		// been deleted along with its idempotency key, so the new message could be a duplicate
		// (SC2). Cancel the new message, using a context without a deadline because ctx has
		// probably expired.
		_, err = s.relay.Broker.Cancel(context.WithoutCancel(ctx), s.relay.caller, broker.CancelRequest{Queue: m.Queue, IdempotencyKey: m.IdempotencyKey})
		return tickMissed, err
	}
	return tickEnqueued, nil
}

// unfinishedKey returns the idempotency key of the newest unfinished message that has the given
// ordering key, or "" if there is no such message. If that message has no idempotency key,
// unfinishedKey returns orderingKey.
func (s *schedule) unfinishedKey(ctx context.Context, orderingKey string) (string, error) {
	request := broker.ListRequest{Queue: s.queue, Page: broker.Page{Size: 1}, Filter: broker.Filter{
		OrderingKey: orderingKey, States: []storage.State{storage.StatePending, storage.StateProcessing},
	}}
	for {
		found, token, err := s.relay.Broker.ListMessages(ctx, s.relay.caller, request)
		if len(found) > 0 {
			// A message from another producer may have no idempotency key. Return the ordering key
			// in that case, because "" would mean that no message was found.
			return cmp.Or(found[0].IdempotencyKey, orderingKey), nil
		}
		if request.Page.Token = token; err != nil || token == "" {
			return "", err
		}
	}
}
