package schedule

import (
	"context"
	"errors"
	"fmt"
	"math"
	"sync"
	"time"

	"github.com/queuebox/queuebox/internal/duration"
)

const (
	// These limit the enqueues in progress, which the broker combines into batches. The limit per
	// queue keeps a queue whose enqueues hang from delaying the others (SC9).
	maxRunning, maxRunningPerQueue = 256, 64
	// tickTimeout limits one attempt to read the clock and enqueue a tick.
	tickTimeout = time.Minute
	// A schedule waits between minBackoff and maxBackoff after a failure.
	minBackoff, maxBackoff = 100 * time.Millisecond, 10 * time.Second
	// maxMissedCount limits how many missed ticks are counted. Without a limit, counting could take
	// a long time if the clock jumps far forward.
	maxMissedCount = 100_000
	forever        = time.Duration(math.MaxInt64)
)

// What can happen to a tick. These are the values of the "status" metric label.
const (
	Enqueued  = "enqueued"
	Duplicate = "duplicate"
	Skipped   = "skipped"
	Missed    = "missed"
)

var (
	// ErrGone removes the schedule from the Runner if RunnerConfig.Enqueue returns it.
	ErrGone = errors.New("the schedule's queue was deleted")
	// ErrClock is the failure of a schedule that waits for the clock to reach its last tick again.
	ErrClock = errors.New("the database clock moved backward")
)

// RunnerConfig configures a Runner. The functions must be safe for concurrent use. Count and Failed must
// not call the Runner.
type RunnerConfig struct {
	// Clock reads the database clock, and Now reads the local one.
	Clock func(context.Context) (time.Time, error)
	Now   func() time.Time
	// Load returns the current definitions of those of the given schedules that still exist.
	Load func(ctx context.Context, ids []string) (map[string]*Definition, error)
	// Enqueue makes one attempt to enqueue a tick, and returns what happened to it.
	Enqueue func(ctx context.Context, d *Definition, tick time.Time) (status string, err error)
	// Count and Failed report ticks and failures.
	Count  func(ctx context.Context, status string, n int)
	Failed func(ctx context.Context, d *Definition, action string, err error)
	// Attempted receives the result of every attempt to enqueue a tick. It must not call the Runner.
	Attempted func(d *Definition, err error)
	// Dropped receives the latest of a run of ticks that this replica will never enqueue, unless all
	// are less than Grace old. beforeStart means that they precede the replica's start of the schedule.
	Dropped func(ctx context.Context, d *Definition, tick time.Time, beforeStart bool)
	Grace   time.Duration
}

// Runner enqueues the ticks of a set of schedules. One clock reading and one call to RunnerConfig.Load
// serve all the schedules that are due together.
type Runner struct {
	cfg  RunnerConfig
	wake chan struct{}

	mu      sync.Mutex
	entries map[string]*entry
	running map[string]int // by queue
	total   int
	offset  time.Duration // the database time minus the local time
	gaps    []gap         // found by pick and not yet passed to RunnerConfig.Dropped; used only by step
}

// gap is a period whose ticks this replica has dropped.
type gap struct {
	def          Definition
	after, until time.Time
	beforeStart  bool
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

// entry is this replica's state of one schedule.
type entry struct {
	def Definition // without the content of its messages, which RunnerConfig.Load supplies
	// done is the time up to which this replica has handled all ticks. It never decreases, so no
	// tick is repeated if the clock moves back.
	done time.Time
	// tick is the next tick to enqueue, or zero if pick must compute it.
	tick    time.Time
	running bool
	// err is the failure of the latest attempt. The next attempt waits until the local time retry.
	err     error
	backoff time.Duration
	retry   time.Time
}

// NewRunner returns a Runner without schedules.
func NewRunner(cfg RunnerConfig) *Runner {
	return &Runner{cfg: cfg, wake: make(chan struct{}, 1), entries: map[string]*entry{}, running: map[string]int{}}
}

func (r *Runner) signal() {
	select {
	case r.wake <- struct{}{}:
	default:
	}
}

// Set adds or replaces the schedule with the given id. If d is nil, it removes the schedule.
func (r *Runner) Set(id string, d *Definition) {
	r.mu.Lock()
	defer r.mu.Unlock()
	e := r.entries[id]
	switch {
	case d == nil:
		delete(r.entries, id)
		return
	case e == nil:
		e = &entry{}
		r.entries[id] = e
	case e.def.Version == d.Version:
		return
	case d.Paused || !d.Since.Equal(e.def.Since):
		e.err = nil // the tick that failed is no longer due
	}
	e.def = *d
	e.tick = time.Time{}
	e.retry = time.Time{}
	e.def.Payload = nil
	e.def.Attributes = nil
	e.def.Owner.Grants = nil
	r.signal()
}

// Outdated returns the ids of the schedules whose versions differ from the given ones. If complete
// is set, that includes the schedules that versions lacks.
func (r *Runner) Outdated(versions map[string]int64, complete bool) (ids []string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for id, version := range versions {
		if e := r.entries[id]; e == nil || e.def.Version != version {
			ids = append(ids, id)
		}
	}
	for id := range r.entries {
		if complete && versions[id] == 0 {
			ids = append(ids, id)
		}
	}
	return ids
}

// Len returns the number of schedules, and the number of those that are failing.
func (r *Runner) Len() (all, failing int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, e := range r.entries {
		if e.err != nil || e.def.next == nil {
			failing++
		}
	}
	return len(r.entries), failing
}

// Owned returns the number of schedules whose owner has the given name.
func (r *Runner) Owned(name string) (n int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, e := range r.entries {
		if e.def.Owner.Name == name {
			n++
		}
	}
	return n
}

// Err returns the failure of a schedule's latest attempt to enqueue a tick, if any.
func (r *Runner) Err(id string) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if e := r.entries[id]; e != nil {
		return e.err
	}
	return nil
}

// SetErr sets the result of Err for a schedule that exists.
func (r *Runner) SetErr(id string, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.entries[id].err = err
}

// Now estimates the database time without a query.
func (r *Runner) Now() time.Time {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.cfg.Now().Add(r.offset)
}

// Run enqueues ticks until intake ends, and then waits for the enqueues in progress. Ending work
// interrupts them.
func (r *Runner) Run(intake, work context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	for intake.Err() == nil {
		select {
		case <-time.After(r.step(work, &wg)):
		case <-r.wake:
		case <-intake.Done():
		}
	}
}

// attempt is a tick that is being enqueued.
type attempt struct {
	entry     *entry
	id, queue string
	version   int64
	tick      time.Time
}

// step starts to enqueue the ticks that are due, and returns how long to wait before the next call.
// Every attempt starts with a new reading of the clock (SC2).
func (r *Runner) step(work context.Context, wg *sync.WaitGroup) time.Duration {
	select {
	case <-r.wake: // this step handles whatever was signaled
	default:
	}
	if all, _ := r.Len(); all == 0 {
		return forever
	}
	ctx, cancel := context.WithTimeout(work, tickTimeout)
	defer cancel()
	now, err := r.cfg.Clock(ctx)
	if err != nil {
		now = r.Now() // finds the schedules that the failure affects
	}
	due, wait := r.take(ctx, now, err == nil)
	if gaps := r.gaps; len(gaps) > 0 {
		r.gaps = nil
		wg.Go(func() {
			for i := 0; i < len(gaps) && work.Err() == nil; i++ {
				if tick := gaps[i].lastTick(); !tick.IsZero() {
					r.cfg.Dropped(work, &gaps[i].def, tick, gaps[i].beforeStart)
				}
			}
		})
	}
	ids := make([]string, len(due))
	for i, a := range due {
		ids[i] = a.id
	}
	// Read the definitions after the clock. A change that was acknowledged before a tick is then
	// visible here, however stale the entry is (SC7).
	var current map[string]*Definition
	if err != nil {
		wait = min(wait, maxBackoff/5)
	} else if len(due) > 0 {
		current, err = r.cfg.Load(ctx, ids)
	}
	for _, a := range due {
		switch d := current[a.id]; {
		case err != nil:
			r.finish(work, a, "", err)
		case d == nil || d.Version != a.version:
			r.Set(a.id, d)
			r.finish(work, a, "", nil)
		default:
			wg.Go(func() {
				ctx, cancel := context.WithTimeout(work, tickTimeout)
				defer cancel()
				status, err := r.cfg.Enqueue(ctx, d, a.tick)
				r.finish(work, a, status, err)
			})
		}
	}
	return wait
}

// take marks the schedules that are due as running. It also returns the time until another one is
// due. If exact is false, now is an estimate, which must not make a schedule miss a tick.
func (r *Runner) take(ctx context.Context, now time.Time, exact bool) (due []attempt, wait time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	local := r.cfg.Now()
	r.offset = now.Sub(local)
	wait = forever
	for id, e := range r.entries {
		if e.running || e.def.Paused || e.def.next == nil {
			continue
		}
		// The local timer does not notice if the database clock jumps forward, and a tick is dropped
		// once it is more than CatchUp late. Read the database clock again well before then.
		wait = min(wait, e.def.CatchUp/2)
		if behind := e.done.Sub(now); behind > time.Minute && exact {
			e.err = fmt.Errorf("%w and is now %s behind the schedule's last tick", ErrClock, duration.Format(behind.Round(time.Second)))
			r.cfg.Failed(ctx, &e.def, "waiting for the database clock", e.err)
			r.cfg.Attempted(&e.def, e.err)
			wait = min(wait, time.Minute) // keeps the failure reported
		}
		if e.retry.After(local) {
			wait = min(wait, e.retry.Sub(local))
			continue
		}
		if !e.tick.After(now) {
			if r.total >= maxRunning || r.running[e.def.Queue] >= maxRunningPerQueue {
				continue // finish wakes the runner
			}
			if exact {
				r.pick(ctx, e, now)
			} else if e.tick.IsZero() && !e.done.IsZero() {
				e.tick = e.def.next(later(e.done, e.def.Since))
			}
		}
		if e.tick.After(now) {
			wait = min(wait, e.tick.Sub(now))
		} else if !e.tick.IsZero() {
			e.running = true
			r.total++
			r.running[e.def.Queue]++
			due = append(due, attempt{e, id, e.def.Queue, e.def.Version, e.tick})
		}
	}
	return due, wait
}

// pick sets e.tick to the next tick to enqueue, which may be in the future, or to the zero time if
// there is none. It advances e.done to skip the ticks that are more than CatchUp late. If Missed is
// "latest", it also skips all due ticks except the most recent (SC3).
func (r *Runner) pick(ctx context.Context, e *entry, now time.Time) {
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
		r.gaps = append(r.gaps, gap{*d, handled, now.Add(-max(r.cfg.Grace, now.Sub(from))), e.done.IsZero()})
	}
	e.done = from
	e.tick = d.next(from)
	if missed > 0 {
		r.cfg.Count(ctx, Missed, missed)
	}
}

// finish ends an attempt. If status is empty and err is nil, the attempt was abandoned because the
// schedule has changed.
func (r *Runner) finish(ctx context.Context, a attempt, status string, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	defer r.signal()
	e := a.entry
	e.running = false
	r.total--
	r.running[a.queue]--
	if r.running[a.queue] == 0 {
		delete(r.running, a.queue)
	}
	switch {
	case errors.Is(err, ErrGone):
		delete(r.entries, a.id)
	case err != nil:
		e.err = err
		e.backoff = min(max(2*e.backoff, minBackoff), maxBackoff)
		e.retry = r.cfg.Now().Add(e.backoff)
		if ctx.Err() == nil {
			r.cfg.Failed(ctx, &e.def, "cannot enqueue a tick", err)
			r.cfg.Attempted(&e.def, err)
		}
	case status != "":
		e.done = later(e.done, a.tick)
		e.tick = time.Time{}
		e.err = nil
		e.backoff = 0
		r.cfg.Count(ctx, status, 1)
		r.cfg.Attempted(&e.def, nil)
	}
}
