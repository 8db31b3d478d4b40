package schedule

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/queuebox/queuebox/server/internal/store"
)

const (
	// runningMark names the mark that replicas renew while they handle the ticks of any schedule.
	runningMark = "schedules running"
	// markInterval is the minimum time between two renewals by one replica. No handled tick is
	// therefore more than this later than the mark.
	markInterval = 10 * time.Second
)

// downtime finds the period before this replica's start in which no replica handled a tick. Unlike
// the absence of a message, that period proves a missed tick however long ago it was.
type downtime struct {
	db *store.DB

	latestMu sync.Mutex
	latest   time.Time // the latest tick that this replica has handled

	// mu is held during a renewal.
	mu sync.Mutex
	// from and until bound the period. They are zero until this replica has renewed the mark.
	from, until time.Time
	renewed     time.Time // by this replica
}

// handled records that this replica has handled a tick.
func (d *downtime) handled(ctx context.Context, tick time.Time) {
	d.latestMu.Lock()
	d.latest = later(d.latest, tick)
	d.latestMu.Unlock()
	_ = d.flush(ctx) // the scheduler's job tries again, and reports a failure
}

// flush renews the mark if it does not yet cover the handled ticks. It does nothing during another
// renewal.
func (d *downtime) flush(ctx context.Context) error {
	if !d.mu.TryLock() {
		return nil
	}
	defer d.mu.Unlock()
	d.latestMu.Lock()
	covered := !d.latest.After(d.renewed.Add(markInterval))
	d.latestMu.Unlock()
	if covered {
		return nil
	}
	if err := d.renew(ctx); err != nil {
		return fmt.Errorf("recording the latest tick: %w", err)
	}
	return nil
}

// period returns the bounds of the downtime, or zero times if they cannot be read.
func (d *downtime) period(ctx context.Context) (from, until time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.until.IsZero() && ctx.Err() == nil { // the wait for the lock may have used up the time
		_ = d.renew(ctx)
	}
	return d.from, d.until
}

// renew writes the mark. The caller must hold d.mu.
func (d *downtime) renew(ctx context.Context) error {
	ctx, cancel := d.db.Statement(ctx)
	defer cancel()
	now, err := d.db.Clock.Read(ctx)
	if err != nil {
		return err
	}
	previous, err := d.db.SwapMark(ctx, runningMark, now.Format(time.RFC3339Nano))
	if err != nil {
		return err
	}
	d.renewed = now
	if d.until.IsZero() {
		d.from = previous.WriteTime.Add(markInterval)
		d.until = now
	}
	return nil
}
