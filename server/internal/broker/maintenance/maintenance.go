// Package maintenance runs the periodic jobs: ending expired messages, repairing ordering keys,
// enforcing retention and processing client transactions. Every replica runs every job; the
// storage methods are safe to call concurrently.
package maintenance

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/queuebox/queuebox/internal/retry"
	"github.com/queuebox/queuebox/storage"
)

const (
	// pagePace limits the database load of the jobs created by [Runner.paged]. After each batch
	// of rows, such a job pauses pagePace times as long as the batch took, up to maxPause.
	pagePace retry.Pace = 20
	// maxPause caps the pause between batches, which is proportional to the last batch's duration.
	// Without the cap, one stalled storage call could suspend a job for minutes (O9).
	maxPause = 3 * time.Second
	// maxBackoff caps the pause after consecutive failures.
	maxBackoff = 10 * time.Second
)

// Store is the part of a backend that the jobs use.
type Store interface {
	storage.Maintenance
	ApplyMarks(ctx context.Context, p storage.ApplyMarksParams) (storage.ApplyMarksResult, error)
}

// Waker wakes waiting Claim calls when a job makes messages claimable. The dispatcher implements
// it.
type Waker interface {
	Announce(queueID int64, since time.Time)
	ReadyAt(queueID int64, ready, now time.Time)
}

// Config configures a Runner. All fields are required.
type Config struct {
	Store Store
	Waker Waker
	// Swept receives the messages that Store.Sweep changed. Finished receives
	// the messages that Store.ApplyMarks settled. The lists may be empty.
	Swept    func(context.Context, []storage.SweptMessage)
	Finished func(context.Context, []storage.AppliedMark)
	// Ingest creates messages from the selected rows that client transactions have committed.
	Ingest func(context.Context, storage.IncomingFilter) (storage.IngestResult, error)
	// QueueName returns a queue's name and the label that represents it in metrics.
	QueueName func(ctx context.Context, queueID int64) (name, label string)
	// Prune frees the memory that the replica holds for queues that no longer exist.
	Prune func(context.Context) error
	// ReportWorkers writes a list of this replica's workers to the database, if any replica has
	// requested the list.
	ReportWorkers func(context.Context) error

	StatementTimeout time.Duration
	Logger           *slog.Logger
	Now              func() time.Time
	// Jitter returns a random number in [0, 1).
	Jitter func() float64
}

// Runner runs the jobs of one replica.
type Runner struct {
	cfg                        Config
	wakeIngest, wakeApplyMarks chan struct{}
	wakeDeleted                chan struct{}
	keysAlarm, sweepAlarm      *alarm
	// turn is held by the job whose first step is running, so that the jobs start one at a time.
	turn chan struct{}
	// added holds the jobs of other packages.
	added []job
	// idlePause is set by [Runner.SetIdlePause].
	idlePause time.Duration
	// noKeys and noClientTx hold the start of the last sweep that found no work for the keys job, and
	// for the ingest and finish jobs. Those jobs skip their own polls while that sweep is recent.
	noKeys, noClientTx atomic.Pointer[time.Time]
	// claimed holds the groups that the keys job has yet to report to storage.
	claimed groupSet
	// hurryScan asks the keys job to scan at full pace for a while.
	hurryScan atomic.Bool
	// failing records, by job name, whether the job's last storage call failed as a whole.
	// [Runner.report] uses it to log only the first of consecutive failures.
	failing sync.Map
	// stepLogged maps a step name (storage.StepError.Step) and queue label to the time at which that
	// step's failure was last logged.
	stepLogged   sync.Map
	stepFailures *prometheus.CounterVec

	clock        clockMonitor
	clockSetBack chan struct{}
	clockSteps   *prometheus.CounterVec

	failures *prometheus.CounterVec
	deleted  prometheus.Counter
}

// New returns a Runner. The caller must register the metrics that [Runner.Collectors] returns.
func New(cfg Config) *Runner {
	counter := func(name, help string, labels ...string) *prometheus.CounterVec {
		return prometheus.NewCounterVec(prometheus.CounterOpts{Name: name, Help: help}, labels)
	}

	r := &Runner{
		cfg: cfg, wakeIngest: make(chan struct{}, 1), wakeApplyMarks: make(chan struct{}, 1), wakeDeleted: make(chan struct{}, 1),
		turn:         make(chan struct{}, 1),
		clockSetBack: make(chan struct{}, 1),
		keysAlarm:    newAlarm(keysGap, cfg.Now),
		sweepAlarm:   newAlarm(sweepGap, cfg.Now),
		failures: counter("queuebox_maintenance_failures_total",
			"Failed runs of background jobs, such as `sweep`, `retention` or `ingest`. Jobs are retried, and the log "+
				"has the cause.", "job_name"),
		deleted: counter("queuebox_retention_deleted_total",
			"Finished messages and settlement records deleted after their retention period.").WithLabelValues(),
		stepFailures: counter("queuebox_maintenance_step_failures_total",
			"Failed steps of background jobs. `queue` is empty if the step covers all queues.", "step", "queue"),
	}
	r.clockSteps = counter("queuebox_clock_steps_total",
		"Jumps of the database clock by a second or more: `forward` or `backward`.", "direction")

	// Initialize metric series to zero, so that they are exported before their first increment.
	r.clockSteps.WithLabelValues("forward")
	r.clockSteps.WithLabelValues("backward")
	r.stepFailures.WithLabelValues("claim_call", "")
	for _, j := range r.jobs() {
		r.failures.WithLabelValues(j.name)
	}
	return r
}

// Collectors returns the Runner's metrics.
func (r *Runner) Collectors() []prometheus.Collector {
	return []prometheus.Collector{r.clockSteps, r.failures, r.stepFailures, r.deleted}
}

// Add adds a job, and must be called before Run. page processes one batch of rows and reports
// whether more remain. After the last batch, the job pauses for about the interval. It ends if page
// returns storage.ErrNotSupported.
func (r *Runner) Add(name string, interval time.Duration, page func(context.Context) (more bool, err error)) {
	r.added = append(r.added, r.paged(name, interval, 5, page))
	r.failures.WithLabelValues(name)
}

// SetIdlePause makes a job that has no work pause for at least d, unless it is woken. It must be
// called before Run. It breaks the contract's time bounds, and is meant for tests that simulate hours.
func (r *Runner) SetIdlePause(d time.Duration) { r.idlePause = d }

// WakeIngest wakes the job that processes the enqueues of client transactions (the database
// transactions of applications). It does not block.
func (r *Runner) WakeIngest() { signal(r.wakeIngest) }

// WakeApplyMarks wakes the job that processes their settlements. It does not block.
func (r *Runner) WakeApplyMarks() { signal(r.wakeApplyMarks) }

// WakeDeleted wakes the job that removes the rows of deleted queues. It does not block.
func (r *Runner) WakeDeleted() { signal(r.wakeDeleted) }

// WakeSweep wakes the job that ends expired leases. It does not block.
func (r *Runner) WakeSweep() { r.sweepAlarm.set(0) }

// WakeKeys makes the job that admits the members of groups run after d, or sooner. It does not block.
func (r *Runner) WakeKeys(d time.Duration) { r.keysAlarm.set(d) }

// Run runs all jobs until ctx ends.
func (r *Runner) Run(ctx context.Context) {
	var wg sync.WaitGroup
	for _, j := range append(r.jobs(), r.added...) {
		wg.Go(func() { r.loop(ctx, j) })
	}
	wg.Wait()
}

type job struct {
	name    string
	timeout time.Duration
	step    step
	// wake, if set, interrupts the pause between steps.
	wake <-chan struct{}
}

// step does one unit of a job's work and returns how long to pause before the next step. If it
// returns an error and a zero pause, the runner backs off exponentially. The woken argument is true
// if the job's wake channel ended the previous pause.
type step func(ctx context.Context, woken bool) (pause time.Duration, err error)

func (r *Runner) loop(ctx context.Context, j job) {
	endTurn := r.takeTurn(ctx)
	defer endTurn()

	backoff := time.Second
	woken := false
	for ctx.Err() == nil {
		call, cancel := context.WithTimeout(ctx, j.timeout)
		pause, err := j.step(call, woken)
		cancel()
		endTurn()
		if errors.Is(err, storage.ErrNotSupported) {
			return
		}

		r.report(ctx, j.name, err)
		if err == nil {
			backoff = time.Second
		} else if pause == 0 {
			pause = r.jitter(backoff, 5)
			backoff = min(2*backoff, maxBackoff)
		}

		if err == nil && pause > sweepInterval/2 { // a shorter pause means that the job expects work
			pause = max(pause, r.idlePause)
		}
		woken = sleep(ctx, pause, j.wake)
	}
}

// maxTurn limits how long a job's first step delays the next job's.
const maxTurn = 100 * time.Millisecond

// takeTurn makes the jobs start one after the other. If they all started at once, each would open a
// database connection, and an idle replica would fill its pool. The turn lasts until end is first
// called, or for maxTurn.
func (r *Runner) takeTurn(ctx context.Context) (end func()) {
	select {
	case r.turn <- struct{}{}:
	case <-ctx.Done():
		return func() {}
	}

	end = sync.OnceFunc(func() { <-r.turn })
	time.AfterFunc(maxTurn, end)
	return end
}

// jitter shortens d by a random amount of up to d/divisor.
func (r *Runner) jitter(d time.Duration, divisor float64) time.Duration {
	return d - time.Duration(r.cfg.Jitter()*float64(d)/divisor)
}

func sleep(ctx context.Context, d time.Duration, wake <-chan struct{}) (woken bool) {
	select {
	case <-wake:
		return true
	case <-ctx.Done():
	case <-time.After(d):
	}
	return false
}

// EarliestStart returns a lower bound, in database time, on the start of a storage call. now is
// the database time returned by the call, and took is the call's duration. Messages that the call
// made claimable have a ready time at or after this bound, so a search for them can start at the
// bound (W7).
func EarliestStart(now time.Time, took time.Duration) time.Time {
	if now.IsZero() {
		return time.Unix(0, 0) // the call failed before it read the clock
	}
	return now.Add(-took)
}
