package schedule

import (
	"cmp"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker"
	"github.com/queuebox/queuebox/storage"
)

const (
	// A schedule's name must leave room for the rest of a tick's idempotency key.
	maxScheduleNameBytes    = 200
	maxSchedulePayloadBytes = 64 << 10
	// changeAttempts limits the attempts to change a schedule that other requests change too.
	changeAttempts  = 5
	maxPreviewTicks = 100
)

// Schedule describes a schedule. Its Payload is nil unless the request asked for it.
type Schedule struct {
	Spec
	// Timing describes the ticks, such as "0 3 * * * Europe/Berlin" or "every 5m".
	Timing string
	// NextRun is the next tick, in the schedule's time zone. It is zero while the schedule is paused
	// or suspended.
	NextRun time.Time
	// ReadOnly is set if a configuration file defines the schedule.
	Paused, ReadOnly bool
	// Owner is the name of the principal that last stored the schedule, or is empty.
	Owner string
	// Suspended is set while this replica's auth file denies Owner the producer role on the queue.
	Suspended bool
	// LastError says why the schedule is suspended, or why this replica could not enqueue the latest
	// tick, or is empty.
	LastError string
}

// describe returns the status of d at the database time now.
func (s *Scheduler) describe(d *Definition, now time.Time) Schedule {
	out := Schedule{Spec: d.Spec, Timing: d.timing, Paused: d.Paused, ReadOnly: d.readOnly, Owner: d.Owner.Name}
	out.Payload = nil
	out.Suspended = s.suspends(s.principalOf(d.Owner), d.Queue)
	if !d.Paused && !out.Suspended {
		// now is an estimate, and can precede the write that started the ticks.
		out.NextRun = d.nextRun(later(now, d.Since))
	}
	if out.Timing == "" {
		out.LastError = "this replica cannot read the definition; upgrade the replica, or store the schedule again"
	} else if out.Suspended {
		out.LastError = fmt.Sprintf("its owner %q no longer has the producer role on the queue; %s", d.Owner.Name, suspensionAdvice)
	} else if err := s.runner.lastError(d); err != nil {
		out.LastError = scheduleError(err)
	}
	return out
}

func (s *Scheduler) describeNow(ctx context.Context, d *Definition) (Schedule, error) {
	now, err := s.db.Clock.Read(ctx)
	return s.describe(d, now), err
}

// foundSchedule is the result of looking up a schedule by name.
type foundSchedule struct {
	queue storage.Queue // zero if the queue does not exist
	def   *Definition   // nil if the schedule does not exist
}

// lookup authorizes c and reads a schedule from the database. A stored schedule hides a file's
// schedule of the same name, so that it can still be deleted.
func (s *Scheduler) lookup(ctx context.Context, c access.Caller, queue, name string) (f foundSchedule, err error) {
	var v api.Validator
	checkName(&v, "", queue, name)
	if err := v.Err(); err != nil {
		return f, err
	}
	if f.queue, _, err = s.catalog.For(c).Refresh(ctx, queue); err != nil {
		return f, err
	}
	id := scheduleID(f.queue.ID, name)
	stored, err := s.load(ctx, []string{id})
	f.def = stored[id]
	for _, d := range s.file.Load().Schedules {
		if f.def == nil && d.Queue == queue && d.Name == name {
			f.def = d
		}
	}
	return f, err
}

// existing is like lookup, but a missing schedule is an error.
func (s *Scheduler) existing(ctx context.Context, c access.Caller, queue, name string) (foundSchedule, error) {
	f, err := s.lookup(ctx, c, queue, name)
	if err == nil && f.def == nil {
		err = scheduleNotFound(queue, name)
	}
	return f, err
}

func scheduleNotFound(queue, name string) error {
	return api.Errorf(api.ReasonScheduleNotFound, "queue %q has no schedule %q; check the names", queue, name)
}

func checkName(v *api.Validator, prefix, queue, name string) {
	v.Queue(prefix+"queue", queue)
	if v.Text(prefix+"name", name, maxScheduleNameBytes) {
		v.Queue(prefix+"name", name)
	}
}

// compile applies the defaults to spec and validates its options.
func (s *Scheduler) compile(v *api.Validator, spec Spec) *Definition {
	d := &Definition{Spec: spec}
	d.CatchUp = cmp.Or(d.CatchUp, 10*time.Minute)
	d.Missed = cmp.Or(d.Missed, "latest")
	d.Overlap = cmp.Or(d.Overlap, "allow")
	if !v.Text("schedule.cron", d.Cron, api.MaxNameBytes) || !v.Text("schedule.time_zone", d.TimeZone, api.MaxNameBytes) {
		return d
	}
	if p := d.compile(&s.zones); p != nil {
		fields := map[string]string{"": "cron", "every": "every_ms", "catch-up": "catch_up_ms", "time-zone": "time_zone", "group-key": "group_key"}
		v.Invalid("schedule."+cmp.Or(fields[p.Option], p.Option), "%s", p.Text)
	}
	return d
}

// change replaces a stored schedule with the result of edit, or deletes it if that is nil. It
// repeats the edit if another request changes the schedule first.
func (s *Scheduler) change(ctx context.Context, c access.Caller, queue, name string, edit func(*foundSchedule) (*Definition, error)) (Schedule, error) {
	for range changeAttempts {
		f, err := s.lookup(ctx, c, queue, name)
		if err != nil {
			return Schedule{}, err
		}
		if f.def != nil && f.def.readOnly {
			return Schedule{}, api.Errorf(api.ReasonScheduleReadOnly, "the server's configuration file defines schedule %q; change it there", name)
		}
		d, err := edit(&f)
		if err != nil {
			return Schedule{}, err
		}
		if err = s.write(ctx, &f, name, d); err == nil {
			return s.describeNow(ctx, f.def)
		} else if !errors.Is(err, storage.ErrVersionMismatch) {
			return Schedule{}, err
		}
	}
	return Schedule{}, api.Errorf(api.ReasonStorageUnavailable, "other requests keep changing schedule %q; nothing changed; retry the request", name)
}

// PutSchedule stores a schedule or replaces its definition, and creates a missing queue as Enqueue
// does. The ticks of a new or changed timing start after the call, and a paused schedule stays
// paused. If Payload is nil, the stored one is kept, and so is its type unless ContentType is set.
// The queue must retain finished messages for CatchUp plus [KeyMargin]. The call
// fails with [api.ReasonScheduleLimit] if it would exceed Config.MaxSchedules.
func (s *Scheduler) PutSchedule(ctx context.Context, c access.Caller, spec Spec) (_ Schedule, err error) {
	defer api.WrapError(ctx, &err)
	if ctx, err = s.access.Begin(ctx, &c, access.ActPutSchedule); err != nil {
		return Schedule{}, err
	}

	v := api.Validator{AllowReservedKeys: true}
	checkName(&v, "schedule.", spec.Queue, spec.Name)
	d := s.compile(&v, spec)
	defer func() {
		s.access.Audit(ctx, c, spec.Queue, err, "schedule", access.AuditText(spec.Name), "timing", d.timing)
	}()
	if len(v.Violations) == 0 {
		v.Message(new(d.Message(time.Unix(0, 0))), min(maxSchedulePayloadBytes, s.cfg.MaxPayloadBytes))
		v.Qualify(0, "schedule.")
	}
	if err := v.Err(); err != nil {
		return Schedule{}, err
	}

	if p := c.Principal; p != nil {
		d.Owner = owner{Name: p.Name, Identities: p.Identities}
	}
	requested := d.Spec
	return s.change(ctx, c, spec.Queue, spec.Name, func(f *foundSchedule) (*Definition, error) {
		d.Spec = requested
		d.Paused = spec.StartPaused
		if f.def != nil {
			d.Paused = f.def.Paused
			if spec.Payload == nil {
				d.Payload = f.def.Payload
				d.ContentType = cmp.Or(spec.ContentType, f.def.ContentType)
			}
		}

		d.Since = time.Time{}
		if f.def != nil && f.def.sameTicks(d) {
			d.Since = f.def.Since // a new payload must not drop a tick that is due
		}

		return d, s.admit(ctx, c, f, &d.Spec)
	})
}

// admit checks that f.queue can take the schedule. It creates the queue if necessary.
func (s *Scheduler) admit(ctx context.Context, c access.Caller, f *foundSchedule, spec *Spec) (err error) {
	name := c.Principal.Owner()
	limit := s.cfg.MaxSchedules
	if _, tenant := s.access.Quotas(c.Principal); tenant && limit > 0 && (f.def == nil || f.def.Owner.Name != name) && s.runner.countOwned(name) >= limit {
		return s.access.OverQuota(ctx, &c, spec.Queue,
			api.Errorf(api.ReasonScheduleLimit, "principal %q has reached the limit of %d stored schedules; delete one", name, limit).With("limit", "schedules"))
	}
	if f.queue.ID == 0 {
		if !s.cfg.CreateQueues {
			return api.QueueNotFound(spec.Queue)
		}
		if err := checkScheduleRetention(spec, &s.cfg.QueueDefaults); err != nil {
			return err
		}
		if f.queue, err = s.catalog.For(c).Ensure(ctx, spec.Queue); err != nil {
			return err
		}
	}
	if err := checkScheduleRetention(spec, &f.queue.QueueSettings); err != nil || f.def != nil || s.cfg.MaxSchedules <= 0 {
		return err
	}
	call, cancel := s.db.Statement(ctx)
	defer cancel()
	n, err := s.db.CountRecords(call, scheduleRange(f.queue.ID))
	if n >= int64(s.cfg.MaxSchedules) {
		return api.Errorf(api.ReasonScheduleLimit, "queue %q has reached the limit of %d schedules; delete one or use another queue", spec.Queue, s.cfg.MaxSchedules)
	}
	return err
}

// DeleteSchedule deletes a stored schedule and returns it. Its messages are kept.
func (s *Scheduler) DeleteSchedule(ctx context.Context, c access.Caller, queue, name string) (Schedule, error) {
	return s.edit(ctx, c, access.ActDeleteSchedule, queue, name, func(Definition) *Definition { return nil })
}

// SetSchedulePaused pauses or resumes a stored schedule. The ticks during a pause are never enqueued.
func (s *Scheduler) SetSchedulePaused(ctx context.Context, c access.Caller, queue, name string, paused bool) (Schedule, error) {
	act := access.ActResumeSchedule
	if paused {
		act = access.ActPauseSchedule
	}
	return s.edit(ctx, c, act, queue, name, func(d Definition) *Definition {
		if d.Paused != paused {
			d.Paused = paused
			d.Since = time.Time{}
		}
		return &d
	})
}

func (s *Scheduler) edit(ctx context.Context, c access.Caller, a access.Action, queue, name string, edit func(Definition) *Definition) (_ Schedule, err error) {
	defer api.WrapError(ctx, &err)
	if ctx, err = s.access.Begin(ctx, &c, a); err != nil {
		return Schedule{}, err
	}
	defer func() { s.access.Audit(ctx, c, queue, err, "schedule", access.AuditText(name)) }()
	return s.change(ctx, c, queue, name, func(f *foundSchedule) (*Definition, error) {
		if f.def == nil {
			return nil, scheduleNotFound(queue, name)
		}
		return edit(*f.def), nil
	})
}

// GetSchedule returns a schedule. Asking for the payload requires the admin role.
func (s *Scheduler) GetSchedule(ctx context.Context, c access.Caller, queue, name string, includePayload bool) (out Schedule, err error) {
	defer api.WrapError(ctx, &err)
	if ctx, err = s.access.Begin(ctx, &c, access.ReadAction(access.ActGetSchedule, includePayload)); err != nil {
		return out, err
	}
	defer func() {
		s.access.AuditRead(ctx, c, queue, len(out.Payload) > 0, err, "schedule", access.AuditText(name))
	}()
	f, err := s.existing(ctx, c, queue, name)
	if err != nil {
		return out, err
	}
	out, err = s.describeNow(ctx, f.def)
	if includePayload {
		out.Payload = append([]byte{}, f.def.Payload...) // nil would mean that it is omitted
	}
	return out, err
}

// RunSchedule enqueues a schedule's message now, even if the schedule is paused, and returns its id.
// If a message already has the optional idempotency key, it returns that message's id instead.
func (s *Scheduler) RunSchedule(ctx context.Context, c access.Caller, queue, name, idempotencyKey string) (messageID string, err error) {
	defer api.WrapError(ctx, &err)
	if ctx, err = s.access.Begin(ctx, &c, access.ActRunSchedule); err != nil {
		return "", err
	}
	defer func() { s.access.Audit(ctx, c, queue, err, "schedule", access.AuditText(name)) }()
	f, err := s.existing(ctx, c, queue, name)
	if err != nil {
		return "", err
	}
	now, err := s.db.Clock.Read(ctx)
	if err != nil {
		return "", err
	}
	m := f.def.Message(now)
	m.IdempotencyKey = idempotencyKey
	m.AvailableTime = time.Time{}
	res, err := s.enqueue(ctx, c.Principal, f.def, m, broker.EnqueueOptions{})
	if err == nil {
		return wireid.Message(res.Items[0].Ref), nil
	} else if api.AsError(err).Reason != api.ReasonIdempotencyKeyReused { // a retry has another scheduled-time
		return "", err
	}
	ref, err := s.broker.Resolve(ctx, c, api.Target{Queue: queue, IdempotencyKey: idempotencyKey})
	return wireid.Message(ref), err
}

// PreviewSchedule returns the next count ticks (5 if count is 0, and at most 100) of spec's timing.
// If spec has no timing, it uses the schedule that spec names.
func (s *Scheduler) PreviewSchedule(ctx context.Context, c access.Caller, spec Spec, count int) (ticks []time.Time, err error) {
	defer api.WrapError(ctx, &err)
	if ctx, err = s.beginScheduleRead(ctx, &c, access.ActPreviewSchedule, spec.Queue); err != nil {
		return nil, err
	}

	var (
		v api.Validator
		f foundSchedule
	)
	v.NonNegative("count", int64(count))
	if spec.Cron != "" || spec.Every != 0 {
		f.def = s.compile(&v, spec)
	} else {
		checkName(&v, "schedule.", spec.Queue, spec.Name)
		if len(v.Violations) == 0 {
			f, err = s.existing(ctx, c, spec.Queue, spec.Name)
		}
	}
	if err := cmp.Or(err, v.Err()); err != nil {
		return nil, err
	}

	t, err := s.db.Clock.Read(ctx)
	for range min(cmp.Or(count, 5), maxPreviewTicks) {
		if t = f.def.nextRun(t); t.IsZero() || t.Unix() > api.MaxUnixTime {
			break
		}
		ticks = append(ticks, t)
	}
	return ticks, err
}

// beginScheduleRead begins a request whose queue is optional.
func (s *Scheduler) beginScheduleRead(ctx context.Context, c *access.Caller, a access.Action, queue string) (context.Context, error) {
	if queue == "" {
		return s.access.BeginUnscoped(ctx, c, a)
	}
	ctx, err := s.access.Begin(ctx, c, a)
	if err = cmp.Or(err, api.ValidateQueue(queue)); err != nil {
		return ctx, err
	}
	return ctx, s.access.Authorize(ctx, c, queue)
}

// ListSchedules returns a page of the schedules of one queue or, if queue is empty, of all queues
// that the caller may read. Schedules from the file come first, and then the stored schedules of
// each queue, by name. The default page size is 1000.
func (s *Scheduler) ListSchedules(ctx context.Context, c access.Caller, queue string, p api.Page) (page []Schedule, nextToken string, err error) {
	defer api.WrapError(ctx, &err)
	if ctx, err = s.beginScheduleRead(ctx, &c, access.ActListSchedules, queue); err != nil {
		return nil, "", err
	}

	var v api.Validator
	size := v.PageSize(cmp.Or(p.Size, api.MaxPageSize))
	room := api.MaxResponseBytes(s.cfg.MaxPayloadBytes) / 2
	token, err := base64.RawURLEncoding.DecodeString(p.Token)
	after := string(token)
	if err != nil || (after != "" && (!strings.Contains(after, "/") || api.ValidateQueue(after) != nil)) {
		v.Malformed("page_token")
	}
	if err := v.Err(); err != nil {
		return nil, "", err
	}

	now, err := s.db.Clock.Read(ctx)
	if err != nil {
		return nil, "", err
	}

	// add returns false once it has found a schedule for the next page.
	add := func(d *Definition) bool {
		switch {
		case d.id <= after || (queue != "" && d.Queue != queue) || !s.access.Permits(&c, d.Queue):
		case len(page) == size || room < 0:
			nextToken = base64.RawURLEncoding.EncodeToString([]byte(after))
			return false
		default:
			page = append(page, s.describe(d, now))
			after = d.id
			room -= int64(api.ContentBytes(&storage.NewMessage{Attributes: d.Attributes}))
		}
		return true
	}

	for _, d := range s.file.Load().Schedules {
		if !add(d) {
			return page, nextToken, nil
		}
	}
	err = s.eachStored(ctx, c, queue, after, add)
	return page, nextToken, err
}
