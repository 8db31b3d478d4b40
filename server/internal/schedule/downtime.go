package schedule

import (
	"context"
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

	mu sync.Mutex
	// from and until bound the period. They are zero until this replica has renewed the mark.
	from, until time.Time
	renewed     time.Time // by this replica
}

// handled records that this replica has handled a tick.
func (d *downtime) handled(ctx context.Context, tick time.Time) {
	if !d.mu.TryLock() {
		return // another tick is renewing the mark
	}
	defer d.mu.Unlock()
	if tick.After(d.renewed.Add(markInterval)) {
		d.renew(ctx)
	}
}

// covers reports whether no replica handled any tick between from and until.
func (d *downtime) covers(ctx context.Context, from, until time.Time) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.until.IsZero() && ctx.Err() == nil { // the wait for the lock may have used up the time
		d.renew(ctx)
	}
	return from.After(d.from) && !until.After(d.until)
}

// renew writes the mark. After a failure, the next tick tries again. The caller must hold d.mu.
func (d *downtime) renew(ctx context.Context) {
	ctx, cancel := d.db.Statement(ctx)
	defer cancel()
	now, err := d.db.Clock.Read(ctx)
	if err != nil {
		return
	}
	previous, err := d.db.SwapMark(ctx, runningMark, now.Format(time.RFC3339Nano))
	if err != nil {
		return
	}
	d.renewed = now
	if d.until.IsZero() {
		d.from = previous.WriteTime.Add(markInterval)
		d.until = now
	}
}
