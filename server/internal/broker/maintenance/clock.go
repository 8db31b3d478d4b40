package maintenance

import (
	"context"
	"sync"
	"time"
)

// minClockStep is the smallest jump of the database clock that is logged and counted.
const minClockStep = time.Second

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
	}
	r.clockSteps.WithLabelValues(direction).Inc()
	r.cfg.Logger.WarnContext(ctx, "the database clock jumped, which shifts leases and delays; check time synchronization on the database host",
		"direction", direction, "step", step.Abs().Round(time.Millisecond))
}
