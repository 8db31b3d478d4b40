package store

import (
	"context"
	"time"

	"github.com/queuebox/queuebox/storage"
)

// Clock estimates the database time for responses to requests that did not query the database.
// It extrapolates the latest reading for up to a second. No lease decision depends on it.
type Clock struct {
	latest *Cache[struct{}, clockReading]
	// fresh shares the queries of Anchor, and caches nothing. It is nil if Store.Now is not the clock
	// of the leases.
	fresh *Cache[struct{}, clockReading]
}

// slowCall is how long a storage call must take before Anchor reads the clock again. anchorTimeout
// is how long a response waits for that reading.
const slowCall, anchorTimeout = 250 * time.Millisecond, 100 * time.Millisecond

type clockReading struct{ db, local time.Time }

func newDBClock(store storage.Lifecycle, now func() time.Time) *Clock {
	c := NewCache(now, time.Second, StatementTimeout, func(ctx context.Context, _ struct{}) (clockReading, error) {
		db, err := store.Now(ctx)
		return clockReading{db, now()}, err
	})
	c.newer = func(a, b clockReading) bool { return !b.local.After(a.local) }
	clock := &Clock{latest: c}
	if !store.Capabilities().SeveralClocks {
		clock.fresh = NewCache(now, 0, StatementTimeout, func(ctx context.Context, _ struct{}) (r clockReading, err error) {
			r.local = now()
			r.db, err = store.Now(ctx)
			return r, err
		})
	}
	return clock
}

// Anchor returns a local time at which the database clock had not yet passed db, which a storage
// call that began at sent has read. Counting a lease from that time never overstates what is left.
// sent itself is such a time, but is too early if the call waited for a lock or a connection.
func (c *Clock) Anchor(ctx context.Context, db, sent time.Time) time.Time {
	took := c.latest.now().Sub(sent)
	if took < slowCall || c.fresh == nil {
		return sent
	}
	ctx, cancel := context.WithTimeout(ctx, anchorTimeout)
	defer cancel()
	for range 2 { // a shared reading may be older than db
		if r, err := c.fresh.fetch(ctx, struct{}{}); err == nil && !r.db.Before(db) {
			return sent.Add(min(took, max(0, r.local.Sub(sent)-r.db.Sub(db))))
		}
	}
	return sent
}

// Observe records that a statement read the database time db at about the given local time.
func (c *Clock) Observe(db, local time.Time) {
	if !db.IsZero() {
		c.latest.Put(struct{}{}, clockReading{db, local})
	}
}

// Fill sets *t to the estimated database time unless it is already set.
func (c *Clock) Fill(ctx context.Context, t *time.Time) error {
	if !t.IsZero() {
		return nil
	}
	r, err := c.latest.Get(ctx, struct{}{})
	if err == nil {
		*t = r.db.Add(c.latest.now().Sub(r.local))
	}
	return err
}

// FillPromptly is like Fill, but leaves *t zero instead of waiting for a slow database. Clients give
// up on a stream that takes half a second to answer a ping.
func (c *Clock) FillPromptly(ctx context.Context, t *time.Time) {
	ctx, cancel := context.WithTimeout(ctx, slowCall)
	defer cancel()
	_ = c.Fill(ctx, t)
}

// Read returns the estimated database time.
func (c *Clock) Read(ctx context.Context) (now time.Time, err error) {
	err = c.Fill(ctx, &now)
	return now, err
}

// Reached returns a function that reports whether the database clock has reached a time. The
// estimate can lag, so a negative answer rests on a new reading, or on the local clock if that fails.
func (c *Clock) Reached(ctx context.Context) func(time.Time) bool {
	return func(t time.Time) bool {
		if now, err := c.Read(ctx); err == nil && !t.After(now) {
			return true
		}
		r, err := c.latest.Reload(ctx, struct{}{})
		if err != nil {
			return !t.After(c.latest.now())
		}
		return !t.After(r.db)
	}
}
