package broker

import (
	"bytes"
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"github.com/queuebox/queuebox/internal/duration"
	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/internal/schedule"
	"github.com/queuebox/queuebox/storage"
)

const (
	// scheduleKind is the kind of the shared records that hold stored schedules.
	scheduleKind = "schedule"
	// A schedule's name must leave room for the rest of a tick's idempotency key.
	maxScheduleNameBytes    = 200
	maxSchedulePayloadBytes = 64 << 10
	// schedulesPerRead bounds the memory of one read, because records include payloads.
	schedulesPerRead = 100
	maxPreviewTicks  = 100
)

// ScheduleSpec defines a schedule, which its Queue and Name identify. In a request, CatchUp defaults
// to 10 minutes, Missed to "latest" and Overlap to "allow".
type ScheduleSpec = schedule.Spec

// Schedule describes a schedule. Its Payload is nil unless the request asked for it.
type Schedule struct {
	ScheduleSpec
	// Timing describes the ticks, such as "0 3 * * * Europe/Berlin" or "every 5m".
	Timing string
	// NextRun is the next tick, in the schedule's time zone. It is zero while the schedule is paused.
	NextRun time.Time
	// ReadOnly is set if a configuration file defines the schedule.
	Paused, ReadOnly bool
	// LastError says why this replica could not enqueue the latest tick, or is empty.
	LastError string
}

// Schedules stores and runs schedules, which enqueue a message at each of a series of times, called
// ticks. A method that takes a schedule's name fails with [ReasonScheduleNotFound] if there is no
// such schedule or queue. Changing a schedule from a file fails with [ReasonScheduleReadOnly].
type Schedules struct {
	*env
	broker     *Broker
	caller     Caller // enqueues the ticks
	runner     *schedule.Runner
	files      atomic.Pointer[[]*FileSchedule]
	zones      schedule.Zones
	failureLog rate.Sometimes
	// synced and listed are the database times of the latest sync and the latest complete one.
	synced, listed time.Time
}

func newSchedules(b *Broker) *Schedules {
	s := &Schedules{env: b.env, broker: b, caller: Caller{Principal: auth.Unrestricted("(schedules)")}, failureLog: rate.Sometimes{Interval: 10 * time.Second}}
	s.runner = s.newRunner()
	s.SetFileSchedules(nil)
	s.metrics.observe("queuebox_stored_schedules_failing", "Stored schedules whose latest tick this replica could not enqueue.", nil, func() int {
		_, failing := s.runner.Len()
		return failing
	})
	return s
}

// scheduleID returns the name of a stored schedule's record. It contains the queue's id, so a
// re-created queue has no schedules (SC8).
func scheduleID(queueID int64, name string) string { return fmt.Sprintf("%016x/%s", queueID, name) }

func scheduleQueueID(id string) int64 {
	prefix, _, _ := strings.Cut(id, "/")
	queueID, _ := strconv.ParseInt(prefix, 16, 64)
	return queueID
}

func scheduleRange(queueID int64) storage.RecordRange {
	return storage.RecordRange{Kind: scheduleKind, After: scheduleID(queueID, ""), Before: fmt.Sprintf("%016x0", queueID)}
}

// decode converts a record. If this replica cannot use it, for example because it does not know the
// time zone, the result has no ticks, and describeSchedule reports that.
func (s *Schedules) decode(r *storage.Record) *schedule.Definition {
	d := &schedule.Definition{ID: r.Name, Version: r.Version}
	if json.Unmarshal(r.Body, d) == nil {
		_ = d.Compile(&s.zones)
	}
	// A write that restarts the ticks stores no Since, because the write time is more exact than a
	// clock reading before it.
	if d.Since.IsZero() {
		d.Since = r.WriteTime
	}
	return d
}

func (s *Schedules) load(ctx context.Context, ids []string) (map[string]*schedule.Definition, error) {
	call, cancel := s.statement(ctx)
	defer cancel()
	records, err := s.cfg.Store.GetRecords(call, scheduleKind, ids)
	found := make(map[string]*schedule.Definition, len(records))
	for i := range records {
		found[records[i].Name] = s.decode(&records[i])
	}
	return found, err
}

func describeSchedule(d *schedule.Definition, r *schedule.Runner, now time.Time) Schedule {
	out := Schedule{ScheduleSpec: d.Spec, Timing: d.Timing(), Paused: d.Paused, ReadOnly: d.Version == 0}
	if out.Payload = nil; !d.Paused {
		out.NextRun = d.Next(now)
	}
	if out.Timing == "" {
		out.LastError = "this replica cannot read the definition; upgrade the replica, or store the schedule again"
	} else if err := r.Err(d.ID); err != nil {
		out.LastError = scheduleError(err)
	}
	return out
}

// scheduleError returns the text of a schedule's failure that its queue's observers may see.
func scheduleError(err error) string {
	if errors.Is(err, schedule.ErrClock) {
		return err.Error()
	}
	return AsError(err).Message
}

// foundSchedule is the result of looking up a schedule by name.
type foundSchedule struct {
	queue storage.Queue        // zero if the queue does not exist
	def   *schedule.Definition // nil if the schedule does not exist
	file  *FileSchedule        // set if def comes from a file
}

// lookup authorizes c and reads a schedule from the database. A stored schedule hides a file's
// schedule of the same name, so that it can still be deleted.
func (s *Schedules) lookup(ctx context.Context, c Caller, queue, name string) (f foundSchedule, err error) {
	var v validator
	v.scheduleName("", queue, name)
	if err := v.err(); err != nil {
		return f, err
	}
	if f.queue, _, err = s.resolver(c).refresh(ctx, queue); err != nil {
		return f, err
	}
	id := scheduleID(f.queue.ID, name)
	stored, err := s.load(ctx, []string{id})
	f.def = stored[id]
	for _, file := range *s.files.Load() {
		if f.def == nil && file.def.Queue == queue && file.def.Name == name {
			f.def, f.file = &file.def, file
		}
	}
	return f, err
}

// existing is like lookup, but a missing schedule is an error.
func (s *Schedules) existing(ctx context.Context, c Caller, queue, name string) (foundSchedule, error) {
	f, err := s.lookup(ctx, c, queue, name)
	if err == nil && f.def == nil {
		err = scheduleNotFound(queue, name)
	}
	return f, err
}

func scheduleNotFound(queue, name string) error {
	return errorf(ReasonScheduleNotFound, "queue %q has no schedule %q; check the names", queue, name)
}

func (s *Schedules) describe(ctx context.Context, f foundSchedule) (Schedule, error) {
	now, err := s.readClock(ctx)
	if f.file != nil {
		return describeSchedule(f.def, f.file.runner, now), err
	}
	return describeSchedule(f.def, s.runner, now), err
}

func (v *validator) scheduleName(prefix, queue, name string) {
	v.queue(prefix+"queue", queue)
	if v.text(prefix+"name", name, maxScheduleNameBytes) {
		v.queue(prefix+"name", name)
	}
}

// compile applies the defaults to spec and validates its options.
func (s *Schedules) compile(v *validator, spec ScheduleSpec) *schedule.Definition {
	d := &schedule.Definition{Spec: spec}
	d.CatchUp, d.Missed, d.Overlap = cmp.Or(d.CatchUp, 10*time.Minute), cmp.Or(d.Missed, "latest"), cmp.Or(d.Overlap, "allow")
	if !v.text("schedule.cron", d.Cron, MaxNameBytes) || !v.text("schedule.time_zone", d.TimeZone, MaxNameBytes) {
		return d
	}
	if p := d.Compile(&s.zones); p != nil {
		fields := map[string]string{"": "cron", "every": "every_ms", "catch-up": "catch_up_ms", "time-zone": "time_zone", "group-key": "group_key"}
		v.invalid("schedule."+cmp.Or(fields[p.Option], p.Option), "%s", p.Text)
	}
	return d
}

// checkScheduleRetention fails if a queue could forget a tick's idempotency key while a replica may
// still enqueue the tick (SC2).
func checkScheduleRetention(spec *ScheduleSpec, q *storage.QueueSettings) error {
	kept, needed := keyRetention(q), spec.CatchUp+schedule.KeyMargin
	if kept >= needed {
		return nil
	}
	return InvalidField(ReasonInvalidArgument, "schedule.catch_up_ms",
		"is %s, so queue %q must retain completed and dead messages for %s, but it retains them for %s; lower the catch-up or raise the retention",
		duration.Format(spec.CatchUp), spec.Queue, duration.Format(needed), duration.Format(kept))
}

// change replaces a stored schedule with the result of edit, or deletes it if that is nil. It
// repeats the edit if another request changes the schedule first.
func (s *Schedules) change(ctx context.Context, c Caller, queue, name string, edit func(*foundSchedule) (*schedule.Definition, error)) (Schedule, error) {
	for range updateAttempts {
		f, err := s.lookup(ctx, c, queue, name)
		if err != nil {
			return Schedule{}, err
		}
		if f.file != nil {
			return Schedule{}, errorf(ReasonScheduleReadOnly, "the server's configuration file defines schedule %q; change it there", name)
		}
		d, err := edit(&f)
		if err != nil {
			return Schedule{}, err
		}
		if err = s.write(ctx, &f, name, d); err == nil {
			return s.describe(ctx, f)
		} else if !errors.Is(err, storage.ErrVersionMismatch) {
			return Schedule{}, err
		}
	}
	return Schedule{}, errorf(ReasonStorageUnavailable, "other requests keep changing schedule %q; nothing changed; retry the request", name)
}

// write stores d unless it equals f.def, and updates f.def and the runner.
func (s *Schedules) write(ctx context.Context, f *foundSchedule, name string, d *schedule.Definition) (err error) {
	p := storage.PutRecordParams{Kind: scheduleKind, Name: scheduleID(f.queue.ID, name)}
	if d != nil {
		if p.Body, err = json.Marshal(d); err != nil {
			return err
		}
	}
	if f.def != nil {
		p.IfVersion = f.def.Version
		if old, err := json.Marshal(f.def); err != nil || bytes.Equal(old, p.Body) {
			return err
		}
	}
	call, cancel := s.statement(ctx)
	defer cancel()
	if err := s.cfg.Store.PutRecord(call, p); err != nil {
		return err
	}
	// Read the version and the write time. After a failure, sync does so.
	stored, err := s.load(ctx, []string{p.Name})
	if err == nil {
		s.runner.Set(p.Name, stored[p.Name])
	}
	if d != nil {
		d.ID, d.Version, f.def = p.Name, storage.AnyVersion, d
	}
	return nil
}

// PutSchedule stores a schedule or replaces its definition, and creates a missing queue as Enqueue
// does. The ticks of a new or changed timing start after the call, and a paused schedule stays
// paused. The queue must retain finished messages for CatchUp plus [ScheduleKeyMargin]. The call
// fails with [ReasonScheduleLimit] if it would exceed Config.MaxSchedules.
func (s *Schedules) PutSchedule(ctx context.Context, c Caller, spec ScheduleSpec) (_ Schedule, err error) {
	defer wrapError(ctx, &err)
	if ctx, err = s.begin(ctx, &c, actPutSchedule); err != nil {
		return Schedule{}, err
	}
	var v validator
	v.scheduleName("schedule.", spec.Queue, spec.Name)
	d := s.compile(&v, spec)
	defer func() { s.audit(ctx, c, spec.Queue, err, "schedule", auditText(spec.Name), "timing", d.Timing()) }()
	if len(v.violations) == 0 {
		v.message(new(d.Message(time.Unix(0, 0))), min(maxSchedulePayloadBytes, s.cfg.MaxPayloadBytes))
		v.qualify(0, "schedule.")
	}
	if err := v.err(); err != nil {
		return Schedule{}, err
	}
	if p := c.Principal; p != nil {
		d.Owner = schedule.Owner{Name: p.Name, Grants: p.Grants, Messages: p.Limits.Messages}
	}
	return s.change(ctx, c, spec.Queue, spec.Name, func(f *foundSchedule) (*schedule.Definition, error) {
		d.Paused, d.Since = f.def != nil && f.def.Paused, time.Time{}
		if f.def != nil && f.def.SameTicks(d) {
			d.Since = f.def.Since // a new payload must not drop a tick that is due
		}
		return d, s.admit(ctx, c, f, &d.Spec)
	})
}

// admit checks that f.queue can take the schedule. It creates the queue if necessary.
func (s *Schedules) admit(ctx context.Context, c Caller, f *foundSchedule, spec *ScheduleSpec) (err error) {
	name, limit := c.Principal.Owner(), s.cfg.MaxSchedules
	if _, tenant := s.quotas(c.Principal); tenant && limit > 0 && (f.def == nil || f.def.Owner.Name != name) && s.runner.Owned(name) >= limit {
		return s.overQuota(ctx, &c, spec.Queue,
			errorf(ReasonScheduleLimit, "principal %q has reached the limit of %d stored schedules; delete one", name, limit).with("limit", "schedules"))
	}
	if f.queue.ID == 0 {
		if !s.cfg.CreateQueues || c.ExistingQueuesOnly {
			return queueNotFound(spec.Queue)
		}
		if err := checkScheduleRetention(spec, &s.cfg.QueueDefaults); err != nil {
			return err
		}
		if f.queue, err = s.resolver(c).ensure(ctx, spec.Queue); err != nil {
			return err
		}
	}
	if err := checkScheduleRetention(spec, &f.queue.QueueSettings); err != nil || f.def != nil || s.cfg.MaxSchedules <= 0 {
		return err
	}
	call, cancel := s.statement(ctx)
	defer cancel()
	n, err := s.cfg.Store.CountRecords(call, scheduleRange(f.queue.ID))
	if n >= int64(s.cfg.MaxSchedules) {
		return errorf(ReasonScheduleLimit, "queue %q has reached the limit of %d schedules; delete one or use another queue", spec.Queue, s.cfg.MaxSchedules)
	}
	return err
}

// DeleteSchedule deletes a stored schedule and returns it. Its messages are kept.
func (s *Schedules) DeleteSchedule(ctx context.Context, c Caller, queue, name string) (Schedule, error) {
	return s.edit(ctx, c, actDeleteSchedule, queue, name, func(schedule.Definition) *schedule.Definition { return nil })
}

// SetSchedulePaused pauses or resumes a stored schedule. The ticks during a pause are never enqueued.
func (s *Schedules) SetSchedulePaused(ctx context.Context, c Caller, queue, name string, paused bool) (Schedule, error) {
	act := actResumeSchedule
	if paused {
		act = actPauseSchedule
	}
	return s.edit(ctx, c, act, queue, name, func(d schedule.Definition) *schedule.Definition {
		if d.Paused != paused {
			d.Paused, d.Since = paused, time.Time{}
		}
		return &d
	})
}

func (s *Schedules) edit(ctx context.Context, c Caller, a action, queue, name string, edit func(schedule.Definition) *schedule.Definition) (_ Schedule, err error) {
	defer wrapError(ctx, &err)
	if ctx, err = s.begin(ctx, &c, a); err != nil {
		return Schedule{}, err
	}
	defer func() { s.audit(ctx, c, queue, err, "schedule", auditText(name)) }()
	return s.change(ctx, c, queue, name, func(f *foundSchedule) (*schedule.Definition, error) {
		if f.def == nil {
			return nil, scheduleNotFound(queue, name)
		}
		return edit(*f.def), nil
	})
}

// GetSchedule returns a schedule. Asking for the payload requires the admin role.
func (s *Schedules) GetSchedule(ctx context.Context, c Caller, queue, name string, includePayload bool) (out Schedule, err error) {
	defer wrapError(ctx, &err)
	if ctx, err = s.begin(ctx, &c, readAction(actGetSchedule, includePayload)); err != nil {
		return out, err
	}
	defer func() { s.auditRead(ctx, c, queue, len(out.Payload) > 0, err, "schedule", auditText(name)) }()
	f, err := s.existing(ctx, c, queue, name)
	if err != nil {
		return out, err
	}
	if out, err = s.describe(ctx, f); includePayload {
		out.Payload = f.def.Payload
	}
	return out, err
}

// RunSchedule enqueues a schedule's message now, even if the schedule is paused, and returns its id.
// If a message already has the optional idempotency key, it returns that message's id instead.
func (s *Schedules) RunSchedule(ctx context.Context, c Caller, queue, name, idempotencyKey string) (messageID string, err error) {
	defer wrapError(ctx, &err)
	if ctx, err = s.begin(ctx, &c, actRunSchedule); err != nil {
		return "", err
	}
	defer func() { s.audit(ctx, c, queue, err, "schedule", auditText(name)) }()
	f, err := s.existing(ctx, c, queue, name)
	if err != nil {
		return "", err
	}
	now, err := s.readClock(ctx)
	if err != nil {
		return "", err
	}
	m := f.def.Message(now)
	m.IdempotencyKey, m.AvailableTime = idempotencyKey, time.Time{}
	res, err := s.enqueueScheduled(ctx, c.Principal, f.def, f.file, m)
	if err == nil {
		return wireid.Message(res.Items[0].Ref), nil
	} else if AsError(err).Reason != ReasonIdempotencyKeyReused { // a retry has another scheduled-time
		return "", err
	}
	ref, err := s.resolver(c).target(ctx, Target{Queue: queue, IdempotencyKey: idempotencyKey})
	return wireid.Message(ref), err
}

// PreviewSchedule returns the next count ticks (5 if count is 0, and at most 100) of spec's timing.
// If spec has no timing, it uses the schedule that spec names.
func (s *Schedules) PreviewSchedule(ctx context.Context, c Caller, spec ScheduleSpec, count int) (ticks []time.Time, err error) {
	defer wrapError(ctx, &err)
	if ctx, err = s.beginScheduleRead(ctx, &c, actPreviewSchedule, spec.Queue); err != nil {
		return nil, err
	}
	var (
		v validator
		f foundSchedule
	)
	if v.nonNegative("count", int64(count)); spec.Cron != "" || spec.Every != 0 {
		f.def = s.compile(&v, spec)
	} else if v.scheduleName("schedule.", spec.Queue, spec.Name); len(v.violations) == 0 {
		f, err = s.existing(ctx, c, spec.Queue, spec.Name)
	}
	if err := cmp.Or(err, v.err()); err != nil {
		return nil, err
	}
	t, err := s.readClock(ctx)
	for range min(cmp.Or(count, 5), maxPreviewTicks) {
		if t = f.def.Next(t); t.IsZero() || t.Unix() > maxUnixTime {
			break
		}
		ticks = append(ticks, t)
	}
	return ticks, err
}

// beginScheduleRead begins a request whose queue is optional.
func (s *Schedules) beginScheduleRead(ctx context.Context, c *Caller, a action, queue string) (context.Context, error) {
	if queue == "" {
		return s.beginUnscoped(ctx, c, a)
	}
	ctx, err := s.begin(ctx, c, a)
	if err = cmp.Or(err, validateQueue(queue)); err != nil {
		return ctx, err
	}
	return ctx, s.authorize(ctx, c, queue)
}

// ListSchedules returns a page of the schedules of one queue or, if queue is empty, of all queues
// that the caller may read. Schedules from the file come first, and then the stored schedules of
// each queue, by name. The default page size is 1000.
func (s *Schedules) ListSchedules(ctx context.Context, c Caller, queue string, p Page) (page []Schedule, nextToken string, err error) {
	defer wrapError(ctx, &err)
	if ctx, err = s.beginScheduleRead(ctx, &c, actListSchedules, queue); err != nil {
		return nil, "", err
	}
	var v validator
	size, room := v.pageSize(cmp.Or(p.Size, maxPageSize)), s.cfg.maxResponseBytes()/2
	token, err := base64.RawURLEncoding.DecodeString(p.Token)
	after := string(token)
	if err != nil || after != "" && (!strings.Contains(after, "/") || validateQueue(after) != nil) {
		v.malformed("page_token")
	}
	if err := v.err(); err != nil {
		return nil, "", err
	}
	now, err := s.readClock(ctx)
	if err != nil {
		return nil, "", err
	}
	// add returns false once it has found a schedule for the next page.
	add := func(d *schedule.Definition, r *schedule.Runner) bool {
		switch {
		case d.ID <= after || queue != "" && d.Queue != queue || !s.permits(&c, d.Queue):
		case len(page) == size || room < 0:
			nextToken = base64.RawURLEncoding.EncodeToString([]byte(after))
			return false
		default:
			page, after = append(page, describeSchedule(d, r, now)), d.ID
			room -= int64(contentBytes(&NewMessage{Attributes: d.Attributes}))
		}
		return true
	}
	for _, f := range *s.files.Load() {
		if !add(&f.def, f.runner) {
			return page, nextToken, nil
		}
	}
	err = s.eachStored(ctx, c, queue, after, func(d *schedule.Definition) bool { return add(d, s.runner) })
	return page, nextToken, err
}

// eachStored visits the stored schedules whose ids sort after the given one, until visit returns
// false. It skips those of deleted queues, which sync has yet to delete.
func (s *Schedules) eachStored(ctx context.Context, c Caller, queue, after string, visit func(*schedule.Definition) bool) error {
	call, cancel := s.statement(ctx)
	defer cancel()
	r, ids := storage.RecordRange{Kind: scheduleKind}, map[string]int64(nil)
	if queue != "" {
		q, found, err := s.resolver(c).refresh(ctx, queue)
		if !found {
			return err
		}
		r, ids = scheduleRange(q.ID), map[string]int64{queue: q.ID}
	}
	for r.After = max(r.After, after); ; {
		records, err := s.cfg.Store.ListRecords(call, r, schedulesPerRead)
		if len(records) > 0 && ids == nil && err == nil {
			ids, err = s.catalog.ids(call)
		}
		for i := 0; i < len(records) && err == nil; i++ {
			d := s.decode(&records[i])
			if r.After = d.ID; ids[d.Queue] == scheduleQueueID(d.ID) && !visit(d) {
				return nil
			}
		}
		if err != nil || len(records) < schedulesPerRead {
			return err
		}
	}
}
