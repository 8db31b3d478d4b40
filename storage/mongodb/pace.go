package mongodb

import (
	"context"
	"time"

	"github.com/queuebox/queuebox/internal/retry"
)

// Each time that a batch finds its queue locked by another replica, the pause before each batch for
// that queue grows by pauseStep, up to maxPause, for the next pausePeriod.
const (
	pauseStep   = time.Millisecond
	maxPause    = 50 * time.Millisecond
	pausePeriod = 250 * time.Millisecond
)

func (s *Store) noteConflicts(queue, n int64) {
	s.pacing.use(queue, 1).conflicts.Add(n)
	time.AfterFunc(s.pausePeriod, func() { s.pacing.use(queue, -1).conflicts.Add(-n) })
}

// Pace implements storage.Pacer. It leaves the queue to other replicas for a while, and lets this
// replica's callers form their batches one at a time, each as late as possible (ADR 18).
func (s *Store) Pace(ctx context.Context, queue int64) {
	pause := min(time.Duration(s.pacing.use(queue, 0).conflicts.Load())*pauseStep, maxPause)
	if pause == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	if release, err := s.pacing.take(ctx, []int64{queue}); err == nil {
		defer release()
	}
	// Wait for the previous batch to start, for it to end, and for its callers' next requests.
	_ = retry.Sleep(ctx, pause/2)
	if unlock, err := s.turns.take(ctx, []int64{queue}); err == nil {
		unlock()
	}
	_ = retry.Sleep(ctx, pause/2)
}
