// Package costcache caches the results of database reads whose cost varies widely, such as grouping
// dead letters. The longer a result took to load, the longer it is cached, so expensive reads run less
// often. Concurrent callers share one load.
package costcache

import (
	"context"
	"maps"
	"sync"
	"time"

	"github.com/queuebox/queuebox/internal/retry"
)

const (
	// Wait is how long a caller waits for a load before it uses the previous value.
	Wait = time.Second
	// A value is cached for loadPace times the cost of loading it.
	loadPace retry.Pace = 20
	// A load is expected to take at most maxCost plus maxCostPerRow for each row.
	maxCost, maxCostPerRow = 250 * time.Millisecond, 2 * time.Microsecond
	// If a value that took largeRows or more to load expired only recently, Get returns it instead
	// of waiting for a new one.
	largeRows = 10_000
	// outdatedAfter is the age after which Recent prefers no value to one that it could not refresh.
	outdatedAfter = 30 * time.Second
	// evictAfter is the age after which a value may be dropped from memory.
	evictAfter = time.Hour
)

// cost returns how long a load took, capped at a plausible time for the number of rows. Without the
// cap, a database stall would keep a stale value in the cache.
func cost(took time.Duration, rows int64) time.Duration {
	return min(took, maxCost+time.Duration(rows)*maxCostPerRow)
}

// Cache holds the values of one kind. Set its exported fields before the first use.
type Cache[K comparable, V any] struct {
	// Load returns a new value and the number of rows that it read. Several callers may wait for it,
	// so its context is never cancelled and Load must limit its own duration.
	Load func(ctx context.Context, key K) (v V, rows int64, err error)
	// A value is cached for at least MinTTL, and for at least RowTTL per row that was read.
	MinTTL, RowTTL time.Duration
	Now            func() time.Time
	// Recovered converts a panic in Load to an error.
	Recovered func(any) error

	mu      sync.Mutex
	entries map[K]Entry[V]
	evicted time.Time
}

// Entry is the state of one key.
type Entry[V any] struct {
	Value  V
	Loaded time.Time // zero until a load has succeeded
	Failed bool      // the last load failed

	ttl     time.Duration
	rows    int64
	running *load[V]
}

type load[V any] struct {
	began time.Time
	done  chan struct{} // closed after value and err are set
	value V
	err   error
}

// Get returns a recent value, or the previous one if loading takes longer than [Wait]. If there is
// no previous value, it returns the zero value if zeroOK is set, and otherwise keeps waiting.
func (c *Cache[K, V]) Get(ctx context.Context, key K, zeroOK bool) (V, error) {
	e := c.refresh(ctx, key, false)
	if e.running == nil || (e.rows >= largeRows && c.Now().Sub(e.Loaded) < 2*e.ttl) {
		return e.Value, nil
	}
	var timeout <-chan time.Time
	if zeroOK || !e.Loaded.IsZero() {
		timeout = time.After(Wait - c.Now().Sub(e.running.began))
	}
	select {
	case <-e.running.done:
		return e.running.value, e.running.err
	case <-timeout:
		return e.Value, nil
	case <-ctx.Done():
		return e.Value, context.Cause(ctx)
	}
}

// Recent returns the values of several keys and refreshes expired ones in the background. It waits
// only if a value is missing or long out of date, and for at most [Wait] in total. It returns the
// zero value for a key that is still loading, if its value is missing or outdated.
func (c *Cache[K, V]) Recent(ctx context.Context, keys ...K) ([]V, error) {
	entries := make([]Entry[V], len(keys))
	values := make([]V, len(keys))
	for i, key := range keys {
		entries[i] = c.refresh(ctx, key, false)
	}
	wait, cancel := context.WithTimeout(ctx, Wait)
	defer cancel()
	for i := range entries {
		e := &entries[i]
		values[i] = e.Value
		if e.running == nil || c.Now().Sub(e.Loaded) < 3*e.ttl {
			continue
		}
		select {
		case <-e.running.done:
			if e.running.err != nil {
				return nil, e.running.err
			}
			values[i] = e.running.value
		case <-wait.Done():
			if c.Now().Sub(e.Loaded) > outdatedAfter {
				var none V
				values[i] = none
			}
		}
	}
	return values, ctx.Err()
}

// Peek returns a key's entry, however old, without refreshing it.
func (c *Cache[K, V]) Peek(key K) Entry[V] {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.entries[key]
}

// Reload returns the result of a load that began no earlier than the call.
func (c *Cache[K, V]) Reload(ctx context.Context, key K) (v V, err error) {
	for called := c.Now(); ctx.Err() == nil; {
		r := c.refresh(ctx, key, true).running
		select {
		case <-r.done:
			if !r.began.Before(called) {
				return r.value, r.err
			}
		case <-ctx.Done():
		}
	}
	return v, context.Cause(ctx)
}

// refresh returns a key's entry. It starts a load if none is running, and the entry has expired or
// force is set.
func (c *Cache[K, V]) refresh(ctx context.Context, key K, force bool) Entry[V] {
	c.mu.Lock()
	defer c.mu.Unlock()
	e := c.entries[key]
	now := c.Now()
	if e.running != nil || (!force && now.Sub(e.Loaded) < e.ttl) {
		return e
	}
	if c.entries == nil {
		c.entries = map[K]Entry[V]{}
	}
	if now.Sub(c.evicted) > evictAfter {
		c.evicted = now
		maps.DeleteFunc(c.entries, func(_ K, old Entry[V]) bool { return old.running == nil && now.Sub(old.Loaded) > evictAfter })
	}
	e.running = &load[V]{began: now, done: make(chan struct{})}
	c.entries[key] = e
	go c.run(context.WithoutCancel(ctx), key, e.running)
	return e
}

func (c *Cache[K, V]) run(ctx context.Context, key K, r *load[V]) {
	var rows int64
	defer func() {
		if p := recover(); p != nil {
			r.err = c.Recovered(p)
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		e := c.entries[key]
		e.running = nil
		e.Failed = r.err != nil
		if !e.Failed {
			e.Value = r.value
			e.Loaded = c.Now()
			e.rows = rows
			e.ttl = max(c.MinTTL, time.Duration(rows)*c.RowTTL, loadPace.After(cost(e.Loaded.Sub(r.began), rows)))
		}
		c.entries[key] = e
		close(r.done)
	}()
	r.value, rows, r.err = c.Load(ctx, key)
}
