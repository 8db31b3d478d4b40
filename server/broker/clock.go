package broker

import (
	"context"
	"time"

	"github.com/queuebox/queuebox/storage"
)

// dbClock estimates the database time for responses to requests that did not query the database
// (D11). It extrapolates the latest reading for up to a second. No lease decision depends on it.
type dbClock struct {
	latest *cache[struct{}, clockReading]
}

type clockReading struct{ db, local time.Time }

func newDBClock(store storage.Lifecycle, now func() time.Time) *dbClock {
	c := newCache(now, time.Second, statementTimeout, func(ctx context.Context, _ struct{}) (clockReading, error) {
		db, err := store.Now(ctx)
		return clockReading{db, now()}, err
	})
	c.newer = func(a, b clockReading) bool { return !b.local.After(a.local) }
	return &dbClock{c}
}

// observe records that a statement read the database time db at about the given local time.
func (c *dbClock) observe(db, local time.Time) {
	if !db.IsZero() {
		c.latest.put(struct{}{}, clockReading{db, local})
	}
}

// fill sets *t to the estimated database time unless it is already set.
func (c *dbClock) fill(ctx context.Context, t *time.Time) error {
	if !t.IsZero() {
		return nil
	}
	r, err := c.latest.get(ctx, struct{}{})
	if err == nil {
		*t = r.db.Add(c.latest.now().Sub(r.local))
	}
	return err
}
