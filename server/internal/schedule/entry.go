package schedule

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/queuebox/queuebox/internal/duration"
	"github.com/queuebox/queuebox/server/internal/telemetry/fault"
)

// maxMissedCount limits how many missed ticks are counted. Without a limit, counting could take a
// long time if the clock jumps far forward.
const maxMissedCount = 100_000

// errClock is the failure of a schedule that waits for the clock to reach its last tick again.
var errClock = errors.New("the database clock moved backward")

// entry is this replica's state of one schedule. The runner's mutex guards it.
type entry struct {
	// def lacks the content of a stored schedule's messages, which is read again for each tick.
	def Definition
	// file is set if def is read-only.
	file *fileState
	// done is the time up to which this replica has handled all ticks. It never decreases, so no
	// tick is repeated if the clock moves back.
	done time.Time
	// tick is the next tick to enqueue, or zero if pick must compute it.
	tick    time.Time
	running bool
	// suspended keeps the runner from trying ticks that enqueueTick would refuse. It does not
	// advance done, so the schedule catches up afterwards as it does after a failure.
	suspended bool
	// err is the failure of the latest attempt. The next attempt waits until the local time retry.
	err     error
	backoff time.Duration
	retry   time.Time
}

// reading is the result of reading the database clock.
type reading struct {
	// If err is set, now is an estimate, which must not make a schedule miss a tick.
	now, local time.Time
	err        error
}

// poll reports whether an attempt to enqueue e.tick can start now. It also returns the time after
// which e must be polled again, unless an event wakes the runner first.
func (r *runner) poll(ctx context.Context, e *entry, clock reading) (due bool, wait time.Duration) {
	if e.running || e.def.Paused || e.suspended || e.def.next == nil {
		return false, forever
	}

	now := clock.now
	exact := clock.err == nil
	// The local timer does not notice if the database clock jumps forward, and a tick is dropped
	// once it is more than CatchUp late. Read the database clock again well before then.
	wait = e.def.CatchUp / 2
	if behind := e.done.Sub(now); behind > time.Minute && exact {
		e.err = fmt.Errorf("%w and is now %s behind the schedule's last tick", errClock, duration.Format(behind.Round(time.Second)))
		r.scheduler.reportFailure(ctx, e, "waiting for the database clock")
		wait = min(wait, time.Minute) // keeps the failure reported
	}

	if e.retry.After(clock.local) {
		return false, min(wait, e.retry.Sub(clock.local))
	}

	if !e.tick.After(now) {
		if !r.admit(e) {
			return false, wait
		}
		if exact {
			r.pick(ctx, e, now)
		} else if e.tick.IsZero() && !e.done.IsZero() {
			e.tick = e.def.next(later(e.done, e.def.Since))
		}
	}

	if e.tick.After(now) {
		return false, min(wait, e.tick.Sub(now))
	}
	return !e.tick.IsZero(), wait
}

// pick sets e.tick to the next tick to enqueue, which may be in the future, or to the zero time if
// there is none. It advances e.done to skip the ticks that are more than CatchUp late. If Missed is
// "latest", it also skips all due ticks except the most recent.
func (r *runner) pick(ctx context.Context, e *entry, now time.Time) {
	d := &e.def
	isDue := func(t time.Time) bool { return !t.IsZero() && !t.After(now) }
	handled := later(e.done, d.Since)
	from := later(handled, now.Add(-d.CatchUp))
	if d.Missed == "latest" {
		// Start close to now if possible, because CatchUp can span millions of ticks.
		for span := time.Minute; span < now.Sub(from); span *= 4 {
			if isDue(d.next(now.Add(-span))) {
				from = now.Add(-span)
			}
		}
		for t := d.next(from); isDue(t) && isDue(d.next(t)); t = d.next(t) {
			from = t
		}
	}

	// The first call counts no missed ticks, because another process has usually enqueued the ticks
	// that were due before this replica started the schedule.
	missed := 0
	for t := d.next(handled); !e.done.IsZero() && !t.IsZero() && !t.After(from) && missed < maxMissedCount; t = d.next(t) {
		missed++
	}
	if missed > 0 || e.done.IsZero() {
		until := now.Add(-max(fault.UsualGrace, now.Sub(from)))
		r.addGap(e, gap{def: *d, after: handled, until: until, beforeStart: e.done.IsZero()})
	}

	e.done = from
	e.tick = d.next(from)
	if missed > 0 {
		r.scheduler.countTicks(ctx, d, tickMissed, missed)
	}
}

// gap is a period whose ticks this replica will never enqueue.
type gap struct {
	def          Definition
	after, until time.Time
	// beforeStart means that the period precedes this replica's start of the schedule.
	beforeStart bool
}

// lastTick returns the zero time if the gap has no tick in its last few years.
func (g *gap) lastTick() (last time.Time) {
	for span := time.Second; last.IsZero() && span < 10*366*24*time.Hour; span *= 4 {
		for t := g.def.next(later(g.after, g.until.Add(-span))); !t.IsZero() && !t.After(g.until); t = g.def.next(t) {
			last = t
		}
	}
	return last
}

// addGap arranges for g to be checked. The check for a file's schedule does not wait for those of
// the stored schedules, which run one at a time.
func (r *runner) addGap(e *entry, g gap) {
	if !e.def.readOnly {
		r.gaps = append(r.gaps, g)
		return
	}
	e.file.run.start(func(work context.Context) { r.checkGaps(work, []gap{g}) })
}

func (r *runner) checkGaps(ctx context.Context, gaps []gap) {
	for i := 0; i < len(gaps) && ctx.Err() == nil; i++ {
		r.scheduler.checkGap(ctx, gaps[i])
	}
}
