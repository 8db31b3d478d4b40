package maintenance

import (
	"context"
	"sync"
	"time"

	"github.com/queuebox/queuebox/internal/retry"
	"github.com/queuebox/queuebox/storage"
)

const (
	// minClockStep is the smallest jump of the database clock that is logged and counted.
	minClockStep = time.Second
	// clockPageSize is larger than pageSize because Store.CorrectTimes rarely changes a row.
	clockPageSize = 2 * pageSize
	// Unless the clock is seen to jump, a scan for wrong times is followed by a pause of
	// clockPace times its database time, and at least minClockRest.
	clockPace    retry.Pace = 1000
	minClockRest            = time.Minute
)

// clockReading is one reading of the database clock. The fields began and ended hold the local
// times before and after the call that returned it.
type clockReading struct{ db, began, ended time.Time }

// clockMonitor detects steps (sudden jumps) of the database clock by comparing it with the local
// monotonic clock.
type clockMonitor struct {
	mu   sync.Mutex
	last clockReading
}

// step returns how far the database clock has jumped since the previous reading. The result is
// negative if the clock was set back. Differences that query latency could have caused are ignored.
func (m *clockMonitor) step(r clockReading) time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()

	last := m.last
	m.last = r
	if last.db.IsZero() {
		return 0
	}

	passed := r.db.Sub(last.db)
	least := r.began.Sub(last.ended)
	most := r.ended.Sub(last.began)
	return passed - min(max(passed, least), most)
}

// checkClock logs and counts any jump of the database clock of at least minClockStep (D20). db is
// the database time that a storage call has just returned. began is the local time at which that
// call began.
func (r *Runner) checkClock(ctx context.Context, db, began time.Time) {
	step := r.clock.step(clockReading{db, began, r.cfg.Now()})
	if step.Abs() < minClockStep {
		return
	}

	direction := "forward"
	if step < 0 {
		direction = "backward"
		r.hurryScan.Store(true) // wake times may now lie in the future
		select {
		case r.clockSetBack <- struct{}{}:
		default:
		}
	}

	r.clockSteps.WithLabelValues(direction).Inc()
	r.cfg.Logger.WarnContext(ctx, "the database clock jumped, which shifts leases and delays; check time synchronization on the database host",
		"direction", direction, "step", step.Abs().Round(time.Millisecond))
}

// correctTimes returns the job that repairs stored times after the database clock was set back
// (D20). No index finds them, so it scans all unfinished messages: at startup, when the sweep sees
// the clock jump, and otherwise rarely, for jumps that it did not see.
func (r *Runner) correctTimes() job {
	var (
		cursor storage.Ref
		found  bool          // the current scan has found a wrong time
		spent  time.Duration // the total duration of the current scan's storage calls
	)

	next := func(ctx context.Context, setBack bool) (time.Duration, error) {
		if setBack || cursor == (storage.Ref{}) {
			cursor = storage.Ref{}
			found = false
			spent = 0
		}

		began := r.cfg.Now()
		res, err := r.cfg.Store.CorrectTimes(ctx, storage.CorrectTimesParams{After: cursor, Limit: clockPageSize})
		took := r.cfg.Now().Sub(began)
		if failedEntirely(err) {
			if took > maxPause {
				// Under an old snapshot, a page can lie behind so many deleted rows that it times
				// out. The usual backoff would repeat it for half of the time.
				return minClockRest, err
			}
			return 0, err
		}

		cursor = res.Next
		found = found || res.Found
		spent += took
		switch {
		case cursor != storage.Ref{}:
			return pagePace.UpTo(took, maxPause), err
		case found: // a row may have been locked
			return sweepInterval, err
		default:
			return r.jitter(max(clockPace.After(spent), minClockRest), 5), err
		}
	}

	return job{name: "clock", timeout: r.cfg.StatementTimeout, step: next, wake: r.clockSetBack}
}
