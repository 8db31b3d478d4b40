package schedule

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker"
	"github.com/queuebox/queuebox/server/internal/store"
	"github.com/queuebox/queuebox/server/internal/telemetry"
	"github.com/queuebox/queuebox/server/internal/telemetry/fault"
	"github.com/queuebox/queuebox/storage"
)

const (
	// syncInterval is how often a replica looks for the schedules that other replicas have changed.
	syncInterval = 5 * time.Second
	// syncOverlap is how far each search for changed schedules reaches back before the previous one.
	// It exceeds StatementTimeout, which bounds the time from a record's write time to its commit.
	syncOverlap = 3 * store.StatementTimeout
	// relistInterval is how often a replica compares the versions of all schedules, to notice
	// deletions and the effects of a restore.
	relistInterval = 10 * time.Minute
)

// FileSchedule is a schedule from a configuration file. Package relay sets the exported fields and
// runs it.
type FileSchedule struct {
	// Enqueue passes a caller to call, which enqueues m. It may first re-create m's queue.
	Enqueue func(ctx context.Context, m storage.NewMessage, call func(access.Caller) error) error
	// Count receives what happened to ticks: "enqueued", "duplicate", "skipped" or "missed".
	Count  func(ctx context.Context, status string, n int)
	Failed func(ctx context.Context, action string, err error)

	def    Definition
	runner *Runner
}

// NewFileSchedule validates spec, which has no defaults, except for the content of its messages.
func NewFileSchedule(spec Spec) (*FileSchedule, *Problem) {
	// The id sorts before those of stored schedules, which start with a hexadecimal digit.
	f := &FileSchedule{def: Definition{Spec: spec, ID: "/" + spec.Name}}
	return f, f.def.Compile(&Zones{})
}

// SetFileSchedules replaces the file schedules that the API shows, and prepares them to run. They
// must be in name order.
func (s *Scheduler) SetFileSchedules(files []*FileSchedule) {
	for _, f := range files {
		if f.runner != nil {
			continue // it keeps running
		}
		f.runner = NewRunner(RunnerConfig{
			Clock: s.db.Clock.Read, Now: s.now, Count: f.Count, Attempted: s.trackAttempt, Dropped: s.checkDropped, Grace: fault.UsualGrace,
			Load: func(context.Context, []string) (map[string]*Definition, error) {
				return map[string]*Definition{f.def.ID: &f.def}, nil
			},
			Enqueue: func(ctx context.Context, d *Definition, tick time.Time) (string, error) {
				return s.enqueueTick(ctx, d, f, tick)
			},
			Failed: func(ctx context.Context, _ *Definition, action string, err error) {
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
	return errors.Is(f.runner.Err(f.def.ID), ErrClock)
}

// Status describes the schedule without querying the database.
func (f *FileSchedule) Status() Schedule { return describeSchedule(&f.def, f.runner, f.runner.Now()) }

// newRunner returns the runner of the stored schedules.
func (s *Scheduler) newRunner(m *telemetry.Metrics) *Runner {
	ticks := m.Enum("queuebox_stored_schedule_ticks_total", "Ticks of stored schedules that this replica handled, by status.",
		"status", Enqueued, Duplicate, Skipped, Missed)
	return NewRunner(RunnerConfig{
		Clock: s.db.Clock.Read, Now: s.now, Load: s.load, Enqueue: s.enqueueStoredTick,
		Attempted: s.trackAttempt, Dropped: s.checkDropped, Grace: fault.UsualGrace,
		Count: func(_ context.Context, status string, n int) { ticks.WithLabelValues(status).Add(float64(n)) },
		Failed: func(ctx context.Context, d *Definition, action string, err error) {
			s.failureLog.Do(func() {
				s.log.WarnContext(ctx, "a stored schedule is failing", "queue", d.Queue, "schedule", d.Name, "action", action, "error", err)
			})
		},
	})
}

// sync gives the runner the schedules that other replicas have added or changed. A replica without
// schedules runs one query. Calls must not overlap.
func (s *Scheduler) sync(ctx context.Context) (err error) {
	var now, since time.Time
	if all, _ := s.runner.Len(); all > 0 {
		if now, err = s.db.Clock.Read(ctx); err != nil {
			return err
		}
		if !now.Before(s.synced) && now.Sub(s.listed) < relistInterval {
			since = s.synced.Add(-syncOverlap)
		}
	}
	versions, err := s.db.RecordVersions(ctx, scheduleKind, since)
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
	s.synced = now
	if !since.IsZero() {
		return nil
	}
	s.listed = now
	return s.deleteOrphans(ctx, versions)
}

// deleteOrphans deletes those of the listed schedules whose queues no longer exist.
func (s *Scheduler) deleteOrphans(ctx context.Context, versions map[string]int64) error {
	if len(versions) == 0 {
		return nil
	}
	ids, err := s.catalog.IDs(ctx)
	if err != nil {
		return err
	}
	existing := slices.Sorted(maps.Values(ids))
	for id := range versions {
		if _, found := slices.BinarySearch(existing, scheduleQueueID(id)); !found {
			if err := s.db.PutRecord(ctx, storage.PutRecordParams{Kind: scheduleKind, Name: id, IfVersion: storage.AnyVersion}); err != nil {
				s.listed = time.Time{} // continue at the next call
				return err
			}
			s.runner.Set(id, nil)
		}
	}
	return nil
}

func (s *Scheduler) enqueueStoredTick(ctx context.Context, d *Definition, tick time.Time) (string, error) {
	id := scheduleQueueID(d.ID)
	q, _, err := s.catalog.Find(ctx, d.Queue)
	if err == nil && q.ID != id {
		s.catalog.Forget(d.Queue)
		if q, err = s.db.GetQueueByID(ctx, id); errors.Is(err, storage.ErrQueueNotFound) {
			err = ErrGone
		}
	}
	if err = cmp.Or(err, checkScheduleRetention(&d.Spec, &q.QueueSettings)); err != nil {
		return "", err
	}
	return s.enqueueTick(ctx, d, nil, tick)
}

// enqueueTick makes one attempt to enqueue a tick. file is nil for a stored schedule.
func (s *Scheduler) enqueueTick(ctx context.Context, d *Definition, file *FileSchedule, tick time.Time) (status string, _ error) {
	m := d.Message(tick)
	if d.Overlap == "skip" {
		switch key, err := s.unfinishedKey(ctx, &m); {
		case err != nil && api.AsError(err).Reason != api.ReasonQueueNotFound: // the enqueue handles a deleted queue
			return "", err
		case key == m.IdempotencyKey:
			return Duplicate, nil
		case key != "":
			return Skipped, nil
		}
	}
	var owner *auth.Principal
	if o := d.Owner; o.Name != "" {
		owner = &auth.Principal{Name: o.Name, Grants: o.Grants, Limits: auth.Limits{Messages: o.Messages}}
	}
	res, err := s.enqueueScheduled(ctx, owner, d, file, m)
	switch {
	case err != nil && api.AsError(err).Reason == api.ReasonIdempotencyKeyReused:
		return Duplicate, nil // enqueued with another definition
	case err != nil:
		return "", err
	case res.Items[0].Status == storage.EnqueueDuplicate:
		return Duplicate, nil
	case res.Now.Sub(tick) >= d.CatchUp+KeyMargin:
		// The enqueue committed very late. Another replica's message for this tick may already have
		// been deleted along with its idempotency key, so the new message could be a duplicate
		// (SC2). Cancel the new message, using a context without a deadline because ctx has
		// probably expired.
		_, err = s.broker.Cancel(context.WithoutCancel(ctx), s.caller, api.Target{Queue: m.Queue, IdempotencyKey: m.IdempotencyKey})
		return Missed, err
	}
	return Enqueued, nil
}

// enqueueScheduled enqueues m within the quota of payer, which may be nil.
func (s *Scheduler) enqueueScheduled(ctx context.Context, payer *auth.Principal, d *Definition, file *FileSchedule, m storage.NewMessage) (res storage.EnqueueResult, err error) {
	if file == nil {
		id := scheduleQueueID(d.ID)
		return s.broker.EnqueueWith(ctx, access.Caller{Principal: s.caller.Principal, FairnessKey: id, OnBehalfOf: payer}, broker.EnqueueOptions{OnlyQueueID: id}, m)
	}
	err = file.Enqueue(ctx, m, func(c access.Caller) (err error) {
		c.OnBehalfOf = payer
		res, err = s.broker.EnqueueWith(ctx, c, broker.EnqueueOptions{ExistingQueuesOnly: true}, m)
		return err
	})
	return res, err
}

// unfinishedKey returns the idempotency key of the newest unfinished message that has m's ordering
// key, or "" if there is no such message. If that message has no idempotency key, unfinishedKey
// returns the ordering key.
func (s *Scheduler) unfinishedKey(ctx context.Context, m *storage.NewMessage) (string, error) {
	q, err := s.catalog.For(s.caller.As(access.ActListMessages)).Queue(ctx, m.Queue)
	if err != nil {
		return "", err
	}
	p := storage.ListMessagesParams{
		QueueID:     q.ID,
		OrderingKey: m.OrderingKey,
		States:      []storage.State{storage.StatePending, storage.StateProcessing},
		Limit:       1,
	}
	for {
		call, cancel := s.db.Statement(ctx)
		page, err := s.db.ListMessages(call, p)
		cancel()
		if len(page.Messages) > 0 {
			return cmp.Or(page.Messages[0].IdempotencyKey, m.OrderingKey), nil
		}
		if err != nil || page.Next == 0 {
			return "", err
		}
		p.Before = page.Next
	}
}
