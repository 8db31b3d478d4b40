package schedule

import (
	"context"
	"errors"
	"math"
	"sync"
	"time"
)

const (
	// These limit the enqueues in progress for stored schedules, which the broker combines into
	// batches. The limit per queue keeps a queue whose enqueues hang from delaying the others.
	maxRunning, maxRunningPerQueue = 256, 64
	// tickTimeout limits a reading of the clock, and an attempt to enqueue a tick.
	tickTimeout = time.Minute
	// A schedule waits between minBackoff and maxBackoff after a failure.
	minBackoff, maxBackoff = 100 * time.Millisecond, 10 * time.Second
	forever                = time.Duration(math.MaxInt64)
)

// runner decides when the ticks of all schedules are enqueued. Its loop waits only for the database
// clock: every other query runs in another goroutine, so that it cannot delay a file's schedule.
type runner struct {
	scheduler *Scheduler
	wake      chan struct{}

	mu     sync.Mutex
	stored map[string]*entry // by id
	files  map[*Definition]*entry
	offset time.Duration // the database time minus the local time

	// The remaining fields concern only stored schedules.
	running map[string]int // attempts by queue
	total   int
	gaps    []gap // not yet checked
	// loading is set while definitions are being read. The schedules that become due meanwhile set
	// postponed, and share the next read.
	loading, postponed bool
}

func newRunner(s *Scheduler) *runner {
	return &runner{
		scheduler: s,
		wake:      make(chan struct{}, 1),
		stored:    map[string]*entry{},
		files:     map[*Definition]*entry{},
		running:   map[string]int{},
	}
}

func (r *runner) signal() {
	select {
	case r.wake <- struct{}{}:
	default:
	}
}

// run starts attempts until ctx ends, and then waits for those of the stored schedules.
func (r *runner) run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	for ctx.Err() == nil {
		select {
		case <-time.After(r.step(ctx, &wg)):
		case <-r.wake:
		case <-ctx.Done():
		}
	}
}

// step starts to enqueue the ticks that are due, and returns how long to wait before the next call.
// Every attempt starts with a new reading of the clock.
func (r *runner) step(ctx context.Context, wg *sync.WaitGroup) time.Duration {
	select {
	case <-r.wake: // this step handles whatever was signaled
	default:
	}
	if r.empty() {
		return forever
	}
	clock := r.readClock(ctx)

	r.mu.Lock()
	defer r.mu.Unlock()
	r.offset = clock.now.Sub(clock.local)
	wait := min(r.startFiles(ctx, clock), r.startStored(ctx, wg, clock))
	if clock.err != nil {
		wait = min(wait, maxBackoff/5)
	}
	return wait
}

func (r *runner) readClock(ctx context.Context) reading {
	ctx, cancel := context.WithTimeout(ctx, tickTimeout)
	defer cancel()
	now, err := r.scheduler.db.Clock.Read(ctx)
	if err != nil {
		now = r.estimateNow() // finds the schedules that the failure affects
	}
	return reading{now: now, local: r.scheduler.now(), err: err}
}

// startFiles starts the due attempts of the file's schedules. It returns the time until they must be
// polled again. The caller must hold r.mu.
func (r *runner) startFiles(ctx context.Context, clock reading) time.Duration {
	wait := forever
	for d, e := range r.files {
		run := e.file.run
		if run == nil {
			continue
		}
		due, next := r.poll(ctx, e, clock)
		wait = min(wait, next)
		if !due {
			continue
		}
		a := r.begin(e)
		if clock.err != nil {
			run.start(func(work context.Context) { r.finish(work, a, "", clock.err) })
		} else {
			run.start(func(work context.Context) { r.enqueue(work, a, d) })
		}
	}
	return wait
}

// startStored is like startFiles, for the stored schedules.
func (r *runner) startStored(ctx context.Context, wg *sync.WaitGroup, clock reading) time.Duration {
	var attempts []attempt
	wait := forever
	for _, e := range r.stored {
		due, next := r.poll(ctx, e, clock)
		wait = min(wait, next)
		if due {
			attempts = append(attempts, r.begin(e))
		}
	}
	if gaps := r.gaps; len(gaps) > 0 {
		r.gaps = nil
		wg.Go(func() { r.checkGaps(ctx, gaps) })
	}
	if len(attempts) > 0 {
		r.loading = true
		wg.Go(func() { r.loadAndEnqueue(ctx, wg, attempts, clock.err) })
	}
	return wait
}

// admit reports whether e may start an attempt. If not, the end of an attempt or of a read wakes the
// runner. The caller must hold r.mu.
func (r *runner) admit(e *entry) bool {
	switch {
	case e.def.readOnly:
		return true
	case r.loading:
		r.postponed = true
		return false
	default:
		return r.total < maxRunning && r.running[e.def.Queue] < maxRunningPerQueue
	}
}

// attempt is a tick that is being enqueued.
type attempt struct {
	entry     *entry
	id, queue string
	version   int64
	tick      time.Time
}

// begin starts an attempt, which finish must end. The caller must hold r.mu.
func (r *runner) begin(e *entry) attempt {
	e.running = true
	if !e.def.readOnly {
		r.total++
		r.running[e.def.Queue]++
	}
	return attempt{entry: e, id: e.def.id, queue: e.def.Queue, version: e.def.version, tick: e.tick}
}

// loadAndEnqueue continues the attempts of stored schedules, or fails them if clockErr is set. It
// reads their definitions after the clock was read, so a change that was acknowledged before a tick
// is visible here, however stale the entry is.
func (r *runner) loadAndEnqueue(ctx context.Context, wg *sync.WaitGroup, attempts []attempt, clockErr error) {
	defer r.endLoading()
	ids := make([]string, len(attempts))
	for i, a := range attempts {
		ids[i] = a.id
	}
	var current map[string]*Definition
	err := clockErr
	if err == nil {
		current, err = r.scheduler.load(ctx, ids)
	}
	for _, a := range attempts {
		switch d := current[a.id]; {
		case err != nil:
			r.finish(ctx, a, "", err)
		case d == nil || d.version != a.version:
			r.setStored(a.id, d)
			r.finish(ctx, a, "", nil)
		default:
			wg.Go(func() { r.enqueue(ctx, a, d) })
		}
	}
}

func (r *runner) endLoading() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.loading = false
	if r.postponed {
		r.postponed = false
		r.signal()
	}
}

func (r *runner) enqueue(ctx context.Context, a attempt, d *Definition) {
	call, cancel := context.WithTimeout(ctx, tickTimeout)
	defer cancel()
	status, err := r.scheduler.enqueueTick(call, d, a.tick)
	r.finish(ctx, a, status, err)
	if err == nil {
		r.scheduler.downtime.handled(ctx, a.tick)
	}
}

// finish ends an attempt. If status is empty and err is nil, the attempt was abandoned because the
// schedule has changed.
func (r *runner) finish(ctx context.Context, a attempt, status string, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	defer r.signal()

	e := a.entry
	e.running = false
	if !e.def.readOnly {
		r.total--
		r.running[a.queue]--
		if r.running[a.queue] == 0 {
			delete(r.running, a.queue)
		}
	}

	switch {
	case errors.Is(err, errQueueGone):
		delete(r.stored, a.id)
	case errors.Is(err, errSuspended):
		e.suspended = e.def.version == a.version // a new version may have another owner
	case err != nil:
		e.err = err
		e.backoff = min(max(2*e.backoff, minBackoff), maxBackoff)
		e.retry = r.scheduler.now().Add(e.backoff)
		if ctx.Err() == nil {
			r.scheduler.reportFailure(ctx, e, "cannot enqueue a tick")
		}
	case status != "":
		e.done = later(e.done, a.tick)
		e.tick = time.Time{}
		e.err = nil
		e.backoff = 0
		r.scheduler.countTicks(ctx, &e.def, status, 1)
		r.scheduler.trackAttempt(&e.def, nil)
	}
}

// empty reports whether there is no schedule to run.
func (r *runner) empty() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, e := range r.files {
		if e.file.run != nil {
			return false
		}
	}
	return len(r.stored) == 0
}

// estimateNow estimates the database time without a query.
func (r *runner) estimateNow() time.Time {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.scheduler.now().Add(r.offset)
}

// lastError returns the failure of a schedule's latest attempt to enqueue a tick, if any.
func (r *runner) lastError(d *Definition) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	e := r.stored[d.id]
	if d.readOnly {
		e = r.files[d]
	}
	if e == nil {
		return nil
	}
	return e.err
}

// setStored adds or replaces the stored schedule with the given id. A nil d removes it.
func (r *runner) setStored(id string, d *Definition) {
	r.mu.Lock()
	defer r.mu.Unlock()
	e := r.stored[id]
	switch {
	case d == nil:
		delete(r.stored, id)
		return
	case e == nil:
		e = &entry{}
		r.stored[id] = e
	case e.def.version == d.version:
		return
	case d.Paused || !d.Since.Equal(e.def.Since):
		e.err = nil // the tick that failed is no longer due
	}
	e.def = *d
	e.suspended = false
	e.tick = time.Time{}
	e.retry = time.Time{}
	e.def.Payload = nil
	e.def.Attributes = nil
	r.signal()
}

// outdated returns the ids of the stored schedules whose versions differ from the given ones. If
// complete is set, that includes the schedules that versions lacks.
func (r *runner) outdated(versions map[string]int64, complete bool) (ids []string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for id, version := range versions {
		if e := r.stored[id]; e == nil || e.def.version != version {
			ids = append(ids, id)
		}
	}
	for id := range r.stored {
		if _, listed := versions[id]; complete && !listed {
			ids = append(ids, id)
		}
	}
	return ids
}

// countStored returns the number of stored schedules, and of those that are failing.
func (r *runner) countStored() (all, failing int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, e := range r.stored {
		if e.err != nil || e.def.next == nil {
			failing++
		}
	}
	return len(r.stored), failing
}

// countOwned returns the number of stored schedules whose owner has the given name.
func (r *runner) countOwned(name string) (n int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, e := range r.stored {
		if e.def.Owner.Name == name {
			n++
		}
	}
	return n
}
