package broker

import (
	"context"
	"fmt"
	"sync"
	"time"

	"golang.org/x/sync/singleflight"
)

// cache is a read-through cache whose entries expire after ttl. Concurrent misses for a key share
// one load, and errors are not cached. It never evicts, so the set of keys must be bounded.
type cache[K comparable, V any] struct {
	now          func() time.Time
	ttl, timeout time.Duration
	load         func(context.Context, K) (V, error)
	// newer, if set, reports whether a is more recent than b. It stops a slow load from
	// overwriting a more recent value.
	newer   func(a, b V) bool
	flights singleflight.Group

	mu      sync.RWMutex
	entries map[K]cacheEntry[V]
}

type cacheEntry[V any] struct {
	value  V
	stored time.Time
}

func newCache[K comparable, V any](now func() time.Time, ttl, timeout time.Duration, load func(context.Context, K) (V, error)) *cache[K, V] {
	return &cache[K, V]{now: now, ttl: ttl, timeout: timeout, load: load, entries: map[K]cacheEntry[V]{}}
}

func (c *cache[K, V]) get(ctx context.Context, key K) (V, error) {
	c.mu.RLock()
	e, ok := c.entries[key]
	c.mu.RUnlock()
	if ok && c.now().Sub(e.stored) < c.ttl {
		return e.value, nil
	}
	return c.fetch(ctx, key)
}

// reload returns a value from a load that started after reload was called.
func (c *cache[K, V]) reload(ctx context.Context, key K) (V, error) {
	c.flights.Forget(fmt.Sprint(key))
	return c.fetch(ctx, key)
}

func (c *cache[K, V]) fetch(ctx context.Context, key K) (V, error) {
	done := c.flights.DoChan(fmt.Sprint(key), func() (_ any, err error) {
		defer func() {
			if p := recover(); p != nil {
				err = panicError(p)
			}
		}()
		// The load is shared, so one caller's cancellation must not fail it.
		call, cancel := context.WithTimeout(context.WithoutCancel(ctx), c.timeout)
		defer cancel()
		v, err := c.load(call, key)
		if err != nil {
			return nil, err
		}
		c.put(key, v)
		return v, nil
	})
	select {
	case r := <-done:
		v, _ := r.Val.(V)
		return v, r.Err
	case <-ctx.Done():
		var zero V
		return zero, context.Cause(ctx)
	}
}

func (c *cache[K, V]) put(key K, v V) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if old, ok := c.entries[key]; !ok || c.newer == nil || !c.newer(old.value, v) {
		c.entries[key] = cacheEntry[V]{v, c.now()}
	}
}
