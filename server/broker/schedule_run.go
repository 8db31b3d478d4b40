package broker

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/internal/schedule"
	"github.com/queuebox/queuebox/storage"
)

const (
	// syncOverlap is how far each search for changed schedules reaches back before the previous one.
	// It exceeds statementTimeout, which bounds the time from a record's write time to its commit.
	syncOverlap = 3 * statementTimeout
	// relistInterval is how often a replica compares the versions of all schedules, to notice
	// deletions and the effects of a restore.
	relistInterval = 10 * time.Minute
	// ScheduleKeyMargin is how much longer than a schedule's CatchUp its queue must retain finished
	// messages.
	ScheduleKeyMargin = schedule.KeyMargin
)

// FileSchedule is a schedule from a configuration file. Package relay sets the exported fields and
// runs it.
type FileSchedule struct {
	// Enqueue passes a caller to call, which enqueues m. It may first re-create m's queue.
	Enqueue func(ctx context.Context, m NewMessage, call func(Caller) error) error
	// Count receives what happened to ticks: "enqueued", "duplicate", "skipped" or "missed".
	Count  func(ctx context.Context, status string, n int)
	Failed func(ctx context.Context, action string, err error)

	def    schedule.Definition
	runner *schedule.Runner
}

// ScheduleProblem names an invalid option of a [FileSchedule].
type ScheduleProblem = schedule.Problem

// NewFileSchedule validates spec, which has no defaults, except for the content of its messages.
func NewFileSchedule(spec ScheduleSpec) (*FileSchedule, *ScheduleProblem) {
	// The id sorts before those of stored schedules, which start with a hexadecimal digit.
	f := &FileSchedule{def: schedule.Definition{Spec: spec, ID: "/" + spec.Name}}
	return f, f.def.Compile(&schedule.Zones{})
}

// SetFileSchedules replaces the file schedules that the API shows, and prepares them to run. They
// must be in name order.
func (s *Schedules) SetFileSchedules(files []*FileSchedule) {
	for _, f := range files {
		if f.runner != nil {
			continue // it keeps running
		}
		f.runner = schedule.NewRunner(schedule.Config{
			Clock: s.readClock, Now: s.now, Count: f.Count, Attempted: s.trackAttempt, Dropped: s.checkDropped, Grace: FaultGrace,
			Load: func(context.Context, []string) (map[string]*schedule.Definition, error) {
				return map[string]*schedule.Definition{f.def.ID: &f.def}, nil
			},
			Enqueue: func(ctx context.Context, d *schedule.Definition, tick time.Time) (string, error) {
				return s.enqueueTick(ctx, d, f, tick)
			},
			Failed: func(ctx context.Context, _ *schedule.Definition, action string, err error) {
				f.Failed(ctx, action, err)
			},
		})
		f.runner.Set(f.def.ID, &f.def)
	}
	s.files.Store(&files)
}

// Run enqueues the schedule's ticks until intake ends. Ending work interrupts an enqueue.
func (f *FileSchedule) Run(intake, work context.Context) { f.runner.Run(intake, work) }

// SetError sets the error that the status of a schedule that is not running reports. It may be nil.
func (f *FileSchedule) SetError(err error) { f.runner.SetErr(f.def.ID, err) }

// WaitsForClock reports whether the schedule is suspended because the database clock moved backward.
func (f *FileSchedule) WaitsForClock() bool {
	return errors.Is(f.runner.Err(f.def.ID), schedule.ErrClock)
}

// Status describes the schedule without querying the database.
func (f *FileSchedule) Status() Schedule { return describeSchedule(&f.def, f.runner, f.runner.Now()) }

// newRunner returns the runner of the stored schedules.
func (s *Schedules) newRunner() *schedule.Runner {
	ticks := s.metrics.enum("queuebox_stored_schedule_ticks_total", "Ticks of stored schedules that this replica handled, by status.",
		"status", schedule.Enqueued, schedule.Duplicate, schedule.Skipped, schedule.Missed)
	return schedule.NewRunner(schedule.Config{
		Clock: s.readClock, Now: s.now, Load: s.load, Enqueue: s.enqueueStoredTick,
		Attempted: s.trackAttempt, Dropped: s.checkDropped, Grace: FaultGrace,
		Count: func(_ context.Context, status string, n int) { ticks.WithLabelValues(status).Add(float64(n)) },
		Failed: func(ctx context.Context, d *schedule.Definition, action string, err error) {
			s.failureLog.Do(func() {
				s.log.WarnContext(ctx, "a stored schedule is failing", "queue", d.Queue, "schedule", d.Name, "action", action, "error", err)
			})
		},
	})
}

func (s *Schedules) readClock(ctx context.Context) (now time.Time, err error) {
	err = s.clock.fill(ctx, &now)
	return now, err
}

// sync gives the runner the schedules that other replicas have added or changed. A replica without
// schedules runs one query. Calls must not overlap.
func (s *Schedules) sync(ctx context.Context) (err error) {
	var now, since time.Time
	if all, _ := s.runner.Len(); all > 0 {
		if now, err = s.readClock(ctx); err != nil {
			return err
		}
		if !now.Before(s.synced) && now.Sub(s.listed) < relistInterval {
			since = s.synced.Add(-syncOverlap)
		}
	}
	versions, err := s.cfg.Store.RecordVersions(ctx, scheduleKind, since)
	if err != nil {
		return err
	}
	for ids := range slices.Chunk(s.runner.Outdated(versions, since.IsZero()), schedulesPerRead) {
		current, err := s.load(ctx, ids)
		if err != nil {
			return err
		}
		for _, id := range ids {
			s.runner.Set(id, current[id])
		}
	}
	if s.synced = now; !since.IsZero() {
		return nil
	}
	s.listed = now
	return s.deleteOrphans(ctx, versions)
}

// deleteOrphans deletes those of the listed schedules whose queues no longer exist.
func (s *Schedules) deleteOrphans(ctx context.Context, versions map[string]int64) error {
	if len(versions) == 0 {
		return nil
	}
	ids, err := s.catalog.ids(ctx)
	if err != nil {
		return err
	}
	existing := slices.Sorted(maps.Values(ids))
	for id := range versions {
		if _, found := slices.BinarySearch(existing, scheduleQueueID(id)); !found {
			if err := s.cfg.Store.PutRecord(ctx, storage.PutRecordParams{Kind: scheduleKind, Name: id, IfVersion: storage.AnyVersion}); err != nil {
				s.listed = time.Time{} // continue at the next call
				return err
			}
			s.runner.Set(id, nil)
		}
	}
	return nil
}

func (s *Schedules) enqueueStoredTick(ctx context.Context, d *schedule.Definition, tick time.Time) (string, error) {
	id := scheduleQueueID(d.ID)
	q, _, err := s.catalog.find(ctx, d.Queue)
	if err == nil && q.ID != id {
		s.catalog.byName.forget(d.Queue)
		if q, err = s.cfg.Store.GetQueueByID(ctx, id); errors.Is(err, storage.ErrQueueNotFound) {
			err = schedule.ErrGone
		}
	}
	if err = cmp.Or(err, checkScheduleRetention(&d.Spec, &q.QueueSettings)); err != nil {
		return "", err
	}
	return s.enqueueTick(ctx, d, nil, tick)
}

// enqueueTick makes one attempt to enqueue a tick. file is nil for a stored schedule.
func (s *Schedules) enqueueTick(ctx context.Context, d *schedule.Definition, file *FileSchedule, tick time.Time) (status string, _ error) {
	m := d.Message(tick)
	if d.Overlap == "skip" {
		switch key, err := s.unfinishedKey(ctx, &m); {
		case err != nil && AsError(err).Reason != ReasonQueueNotFound: // the enqueue handles a deleted queue
			return "", err
		case key == m.IdempotencyKey:
			return schedule.Duplicate, nil
		case key != "":
			return schedule.Skipped, nil
		}
	}
	var owner *auth.Principal
	if o := d.Owner; o.Name != "" {
		owner = &auth.Principal{Name: o.Name, Grants: o.Grants, Limits: auth.Limits{Messages: o.Messages}}
	}
	res, err := s.enqueueScheduled(ctx, owner, d, file, m)
	switch {
	case err != nil && AsError(err).Reason == ReasonIdempotencyKeyReused:
		return schedule.Duplicate, nil // enqueued with another definition
	case err != nil:
		return "", err
	case res.Items[0].Status == storage.EnqueueDuplicate:
		return schedule.Duplicate, nil
	case res.Now.Sub(tick) >= d.CatchUp+schedule.KeyMargin:
		// The enqueue committed very late. Another replica's message for this tick may already have
		// been deleted along with its idempotency key, so the new message could be a duplicate
		// (SC2). Cancel the new message, using a context without a deadline because ctx has
		// probably expired.
		_, err = s.broker.Cancel(context.WithoutCancel(ctx), s.caller, CancelRequest{Queue: m.Queue, IdempotencyKey: m.IdempotencyKey})
		return schedule.Missed, err
	}
	return schedule.Enqueued, nil
}

// enqueueScheduled enqueues m within the quota of payer, which may be nil.
func (s *Schedules) enqueueScheduled(ctx context.Context, payer *auth.Principal, d *schedule.Definition, file *FileSchedule, m NewMessage) (res EnqueueResult, err error) {
	if file == nil {
		id := scheduleQueueID(d.ID)
		return s.broker.EnqueueOne(ctx, Caller{Principal: s.caller.Principal, FairnessKey: id, onlyQueueID: id, onBehalfOf: payer}, m)
	}
	err = file.Enqueue(ctx, m, func(c Caller) (err error) {
		c.onBehalfOf = payer
		res, err = s.broker.EnqueueOne(ctx, c, m)
		return err
	})
	return res, err
}

// unfinishedKey returns the idempotency key of the newest unfinished message that has m's ordering
// key, or "" if there is no such message. If that message has no idempotency key, unfinishedKey
// returns the ordering key.
func (s *Schedules) unfinishedKey(ctx context.Context, m *NewMessage) (string, error) {
	request := ListRequest{Queue: m.Queue, Page: Page{Size: 1}, Filter: Filter{
		OrderingKey: m.OrderingKey, States: []storage.State{storage.StatePending, storage.StateProcessing},
	}}
	for {
		found, token, err := s.broker.ListMessages(ctx, s.caller, request)
		if len(found) > 0 {
			return cmp.Or(found[0].IdempotencyKey, m.OrderingKey), nil
		}
		if request.Page.Token = token; err != nil || token == "" {
			return "", err
		}
	}
}
