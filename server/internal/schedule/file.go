package schedule

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/time/rate"
)

// File holds the schedules of the configuration file.
type File struct {
	// Schedules holds results of [ReadOnly], in name order.
	Schedules []*Definition
	// Ticks counts their ticks. Its labels are a schedule's name and one of [TickStatuses].
	Ticks *prometheus.CounterVec
	// RecreateQueue creates the deleted queue of d with the settings in the file, and reports whether
	// the queue now exists.
	RecreateQueue func(ctx context.Context, d *Definition) bool
}

// ReadOnly returns the definition of a schedule from the configuration file. It applies no defaults
// to spec, and validates everything except the content of its messages.
func ReadOnly(spec Spec) (*Definition, *Problem) {
	// The id sorts before those of stored schedules, which start with a hexadecimal digit.
	d := &Definition{Spec: spec, id: "/" + spec.Name, readOnly: true}
	return d, d.compile(&zoneCache{})
}

// fileState is the part of an entry that only a file's schedule has.
type fileState struct {
	// run is nil unless a call of RunFromFile lets the schedule start attempts.
	run        *fileRun
	failure    Failure
	failureLog rate.Sometimes
}

// fileRun holds the goroutines that the runner starts for a file's schedule, and their context.
type fileRun struct {
	work  context.Context //nolint:containedctx // handed to the runner's goroutines
	tasks sync.WaitGroup
}

// start runs task in a goroutine. The caller must hold the runner's mutex, so that no task starts
// once RunFromFile is waiting.
func (f *fileRun) start(task func(work context.Context)) {
	f.tasks.Go(func() { task(f.work) })
}

// SetFile replaces the file's schedules. A definition that the previous File had too keeps its state
// and keeps running. A new one is visible at once, and starts with [Scheduler.RunFromFile]. One that
// f lacks starts no further attempt.
func (s *Scheduler) SetFile(f File) {
	r := s.runner
	r.mu.Lock()
	defer r.mu.Unlock()
	files := make(map[*Definition]*entry, len(f.Schedules))
	for _, d := range f.Schedules {
		e := r.files[d]
		if e == nil {
			e = &entry{def: *d, file: &fileState{failureLog: rate.Sometimes{Interval: failureLogInterval}}}
		}
		files[d] = e
	}
	r.files = files
	s.file.Store(&f)
}

// RunFromFile lets [Scheduler.Run] enqueue the ticks of d until intake ends, and then waits for the
// enqueue in progress. Ending work interrupts that enqueue, but not a running statement.
func (s *Scheduler) RunFromFile(intake, work context.Context, d *Definition) {
	if intake.Err() != nil {
		return
	}
	run := &fileRun{work: work}
	s.runner.withFile(d, func(e *entry) { e.file.run = run })
	s.runner.signal()
	<-intake.Done()
	s.runner.withFile(d, func(e *entry) { e.file.run = nil })
	run.tasks.Wait()
}

// SetDisabled sets the LastError of a file's schedule that has not started. A nil reason clears it.
func (s *Scheduler) SetDisabled(d *Definition, reason error) {
	s.runner.withFile(d, func(e *entry) { e.err = reason })
}

// FileStatus describes a schedule from the configuration file on this replica.
type FileStatus struct {
	// Timing and NextRun are those of [Schedule].
	Timing  string
	NextRun time.Time
	// WaitsForClock is set while the schedule is suspended because the database clock moved backward.
	WaitsForClock bool
	// LastFailure is the most recent failure, even if a later attempt has succeeded, or else zero.
	LastFailure Failure
}

// Failure says what a schedule failed to do, why, and at which local time.
type Failure struct {
	Action string
	Err    error
	Time   time.Time
}

// FileStatus describes a file's schedule without querying the database.
func (s *Scheduler) FileStatus(d *Definition) FileStatus {
	status := FileStatus{Timing: d.timing, NextRun: d.nextRun(s.runner.estimateNow())}
	s.runner.withFile(d, func(e *entry) {
		status.WaitsForClock = errors.Is(e.err, errClock)
		status.LastFailure = e.file.failure
	})
	return status
}

// withFile calls use with the entry of d while it holds r.mu, unless SetFile has removed d.
func (r *runner) withFile(d *Definition, use func(*entry)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if e := r.files[d]; e != nil {
		use(e)
	}
}
