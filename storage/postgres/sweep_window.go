package postgres

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/queuebox/queuebox/internal/retry"
)

const (
	// slowSweepSearch is the duration from which a search of the whole past is slow.
	slowSweepSearch = 50 * time.Millisecond
	// sweepPace is the ratio of the time between slow searches to their duration.
	sweepPace retry.Pace = 20
	// sweepOverlap extends a window, for messages that commit after they have become undeliverable.
	sweepOverlap = 2 * time.Second
)

// sweepWindow limits how far back the search for undeliverable messages looks. A long-running
// transaction keeps the index entries of finished messages, and each search would read all whose time
// has passed. While searches of the whole past are slow, they are therefore spaced in proportion to
// their duration, and those in between cover only the time since the previous one. A message that
// they miss, such as one that was locked, waits for the next search of the whole past.
type sweepWindow struct {
	mu       sync.Mutex
	searched time.Time     // start of the last successful search
	took     time.Duration // duration of the last search of the whole past
	until    time.Time     // when to search the whole past again

	// Tests override these fields.
	now  func() time.Time
	slow time.Duration
	pace retry.Pace
}

func newSweepWindow() *sweepWindow {
	w := &sweepWindow{now: time.Now, slow: slowSweepSearch, pace: sweepPace} //nolint:forbidigo // Measures local intervals.
	w.searched = w.now()
	return w
}

// sweepSearch is one run of the statement sweep_queues.
type sweepSearch struct {
	began    time.Time
	windowUS *int64 // nil for the whole past
}

func (w *sweepWindow) begin() sweepSearch {
	w.mu.Lock()
	defer w.mu.Unlock()
	search := sweepSearch{began: w.now()}
	if search.began.Before(w.until) {
		search.windowUS = new((search.began.Sub(w.searched) + sweepOverlap).Microseconds())
	}
	return search
}

// end records the outcome of a search, which ran in ctx and took the given time in the database.
func (w *sweepWindow) end(ctx context.Context, search sweepSearch, took time.Duration, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if err == nil {
		w.searched = search.began
	}

	timedOut := errors.Is(ctx.Err(), context.DeadlineExceeded)
	if search.windowUS != nil || (err != nil && !timedOut) {
		return
	}
	if timedOut {
		took = rescanInterval
	}

	// A busy machine can stall any one search, whereas an old snapshot slows them all.
	cost := min(took, w.took)
	w.took = took
	if cost >= w.slow {
		w.until = w.now().Add(w.pace.UpTo(cost, rescanInterval))
	}
}
