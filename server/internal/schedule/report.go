package schedule

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/store"
	"github.com/queuebox/queuebox/server/internal/telemetry/fault"
	"github.com/queuebox/queuebox/storage"
)

const (
	// failingFor exceeds the time between two failed attempts to enqueue a tick, even if they hang.
	failingFor = 75 * time.Second
	// missedFor is how long a lost tick is reported.
	missedFor = 15 * time.Minute
	// failureLogInterval is the minimum time between two log lines about the failures of one of the
	// file's schedules, or of all stored schedules.
	failureLogInterval = 10 * time.Second
)

// countTicks adds n ticks to the metrics. Only the file's schedules have series of their own, because
// the number of stored ones is unbounded.
func (s *Scheduler) countTicks(ctx context.Context, d *Definition, status string, n int) {
	if !d.readOnly {
		s.storedTicks.WithLabelValues(status).Add(float64(n))
		return
	}
	s.file.Load().Ticks.WithLabelValues(d.Name, status).Add(float64(n))
	if status == tickMissed {
		s.log.WarnContext(ctx, "this replica missed ticks of a schedule", "schedule", d.Name, "count", n)
	}
}

// reportFailure records e.err in the schedule's status, the log and the faults. The caller must hold
// the runner's mutex.
func (s *Scheduler) reportFailure(ctx context.Context, e *entry, action string) {
	d := &e.def
	limit := &s.storedFailureLog
	if d.readOnly {
		e.file.failure = Failure{Action: action, Err: e.err, Time: s.now()}
		limit = &e.file.failureLog
	}
	limit.Do(func() {
		s.log.WarnContext(ctx, "a schedule is failing", "queue", d.Queue, "schedule", d.Name, "action", action, "error", e.err)
	})
	s.trackAttempt(d, e.err)
}

// scheduleFault returns a fault without its description. A file's schedule has the subject of its
// relay stage.
func scheduleFault(d *Definition) fault.Fault {
	f := fault.Fault{Cause: api.CauseScheduleMissed, Queue: d.Queue, Owner: d.Owner.Name, Subject: "schedule " + d.Name}
	if !d.readOnly {
		f.Subject = "stored " + d.id
	}
	f.Command = api.QueueCommand("schedules list", d.Queue)
	return f
}

// trackAttempt raises a fault while the attempts to enqueue a schedule's ticks fail.
func (s *Scheduler) trackAttempt(d *Definition, err error) {
	f := scheduleFault(d)
	if err == nil {
		s.faults.Clear(f.Cause, f.Subject)
		return
	}
	f.Grace = fault.UsualGrace
	f.Lasts = failingFor
	f.Description = fmt.Sprintf("Schedule %q is overdue, because it cannot enqueue its message: %s.", d.Name, scheduleError(err))
	s.faults.Raise(f)
}

// checkGap raises a fault if it can prove that no replica has enqueued some tick of g.
func (s *Scheduler) checkGap(ctx context.Context, g gap) {
	d := &g.def
	tick := g.lastTick()
	if tick.IsZero() {
		return
	}

	ctx, cancel := s.db.Statement(ctx)
	defer cancel()
	if g.beforeStart && d.readOnly {
		// Nothing else records since when a file has had the schedule.
		mark, err := s.db.SwapMark(ctx, "schedule "+d.Name, d.Queue+" "+d.timing)
		if err != nil || string(mark.Body) != d.Queue+" "+d.timing || tick.Before(mark.WriteTime) {
			return
		}
		g.after = later(g.after, mark.WriteTime)
	}

	q, found, _ := s.catalog.Find(ctx, d.Queue) // a failure leaves the tick unchecked
	if !found {
		return
	}

	absent := func(t time.Time) bool {
		_, err := s.db.FindByKey(ctx, q.ID, d.Message(t).IdempotencyKey)
		return errors.Is(err, storage.ErrMessageNotFound)
	}
	if !absent(tick) {
		return
	}
	if g.beforeStart && !s.absenceProvesMiss(ctx, d, &q, tick) {
		g.after = later(g.after, q.CreateTime)
		if tick = s.lostInDowntime(ctx, g, tick); tick.IsZero() || !absent(tick) {
			return
		}
	}

	f := scheduleFault(d)
	f.Subject += " missed"
	f.Lasts = missedFor
	f.Description = fmt.Sprintf("Schedule %q missed its run at %s, and perhaps earlier ones. Run it now if necessary. To make up for such runs, raise catch-up or set missed to all.",
		d.Name, tick.UTC().Format(time.RFC3339))
	s.faults.Raise(f)
}

// absenceProvesMiss reports whether a tick before this replica's start was missed, given that q does
// not have its message.
func (s *Scheduler) absenceProvesMiss(ctx context.Context, d *Definition, q *storage.Queue, tick time.Time) bool {
	if tick.Before(q.CreateTime) {
		return false
	}
	now, err := s.db.Clock.Read(ctx)
	age := now.Sub(tick)
	forgotten := age >= q.CompletedRetention || (q.DeadRetention != 0 && age >= q.DeadRetention)
	if err != nil || forgotten || d.Overlap == "skip" {
		return false
	}
	return !s.db.LastRepair(ctx, q.ID, store.RepairPurge).After(tick)
}

// lostInDowntime returns the last tick of g that became older than CatchUp while no replica ran, or
// the zero time. last is the last tick of g.
func (s *Scheduler) lostInDowntime(ctx context.Context, g gap, last time.Time) time.Time {
	from, until := s.downtime.period(ctx)
	if last.After(until) {
		return time.Time{} // the schedule has run since the downtime, and was reloaded
	}
	g.after = later(g.after, from)
	if expired := until.Add(-g.def.CatchUp); expired.Before(g.until) {
		g.until = expired
	}
	return g.lastTick()
}

// scheduleError returns the text of a schedule's failure that its queue's observers may see.
func scheduleError(err error) string {
	if errors.Is(err, errClock) {
		return err.Error()
	}
	return api.AsError(err).Message
}
