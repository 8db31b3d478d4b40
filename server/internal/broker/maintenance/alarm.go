package maintenance

import (
	"context"
	"sync"
	"time"
)

// alarm ends the pause of a job at the earliest time that was requested. It forgets later requests,
// so the job must learn of their work from storage.
type alarm struct {
	// rings is the job's wake channel.
	rings chan struct{}
	// gap is the shortest pause that the alarm leaves the job, so that a burst of requests shares a step.
	gap time.Duration
	now func() time.Time

	mu    sync.Mutex
	timer *time.Timer
	at    time.Time // zero unless the timer is set
}

func newAlarm(gap time.Duration, now func() time.Time) *alarm {
	return &alarm{rings: make(chan struct{}, 1), gap: gap, now: now}
}

// set makes the alarm ring after d, unless it rings earlier.
func (a *alarm) set(d time.Duration) {
	if d <= 0 {
		signal(a.rings)
		return
	}

	at := a.now().Add(d)
	a.mu.Lock()
	defer a.mu.Unlock()
	if !a.at.IsZero() && !at.Before(a.at) {
		return
	}

	a.at = at
	if a.timer == nil {
		a.timer = time.AfterFunc(d, a.ring)
	} else {
		a.timer.Reset(d)
	}
}

func (a *alarm) ring() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.at = time.Time{}
	signal(a.rings)
}

// spaced returns a step that waits out the gap, if the alarm has woken it, and then calls next.
func (a *alarm) spaced(next step) step {
	var ended time.Time
	return func(ctx context.Context, woken bool) (time.Duration, error) {
		if woken {
			sleep(ctx, min(a.gap-a.now().Sub(ended), a.gap), nil)
			select {
			case <-a.rings: // this step serves the requests that arrived meanwhile
			default:
			}
		}

		pause, err := next(ctx, woken)
		ended = a.now()
		return pause, err
	}
}

// signal sends on c without blocking.
func signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
