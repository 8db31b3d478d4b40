package store

import (
	"context"
	"maps"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/singleflight"

	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/store/gate"
)

// Cache is a read-through cache whose entries expire after ttl. Concurrent misses for a key share
// one load if they have the same principal and resource class, so that nobody waits for another's
// share of connections. Errors are not cached. Expired entries are evicted at most once a minute.
type Cache[K comparable, V any] struct {
	now          func() time.Time
	ttl, timeout time.Duration
	load         func(context.Context, K) (V, error)
	// newer, if set, reports whether a is more recent than b. The cache uses it to decide whether
	// to replace an entry. If newer is nil, the cache compares the entries' sequence fields.
	newer func(a, b V) bool

	mu      sync.RWMutex
	entries map[K]cacheEntry[V]
	flights map[K]*singleflight.Group
	evicted time.Time
	// sequence is incremented by each put and at the start of each load. Each entry records the
	// sequence number of the put or load that produced it, so that a slow load cannot overwrite a
	// more recent value.
	sequence atomic.Uint64
}

type cacheEntry[V any] struct {
	value    V
	stored   time.Time
	sequence uint64
}

// NewCache returns an empty Cache. timeout limits each call of load.
func NewCache[K comparable, V any](now func() time.Time, ttl, timeout time.Duration, load func(context.Context, K) (V, error)) *Cache[K, V] {
	return &Cache[K, V]{now: now, ttl: ttl, timeout: timeout, load: load, entries: map[K]cacheEntry[V]{}, flights: map[K]*singleflight.Group{}}
}

// Get returns the value of key, and loads it if it is missing or has expired.
func (c *Cache[K, V]) Get(ctx context.Context, key K) (V, error) {
	c.mu.RLock()
	e, ok := c.entries[key]
	c.mu.RUnlock()
	if ok && c.now().Sub(e.stored) < c.ttl {
		return e.value, nil
	}
	return c.fetch(ctx, key)
}

// Reload returns a value from a load that started after Reload was called.
func (c *Cache[K, V]) Reload(ctx context.Context, key K) (V, error) {
	c.mu.Lock()
	delete(c.flights, key)
	c.mu.Unlock()
	return c.fetch(ctx, key)
}

func (c *Cache[K, V]) fetch(ctx context.Context, key K) (V, error) {
	c.mu.Lock()
	flights := c.flights[key]
	if flights == nil {
		flights = &singleflight.Group{}
		c.flights[key] = flights
	}
	c.mu.Unlock()

	u := gate.From(ctx)
	// Package fmt would double the goroutine stack size of a waiting claim request.
	done := flights.DoChan(strconv.Itoa(int(u.Class))+" "+u.Owner(), func() (_ any, err error) {
		defer func() {
			c.mu.Lock()
			defer c.mu.Unlock()
			if c.flights[key] == flights {
				delete(c.flights, key)
			}
			if p := recover(); p != nil {
				err = api.FromPanic(p)
			}
		}()

		// The load is shared, so one caller's cancellation must not fail it.
		call, cancel := context.WithTimeout(context.WithoutCancel(ctx), c.timeout)
		defer cancel()
		sequence := c.sequence.Add(1)
		v, err := c.load(call, key)
		if err != nil {
			return nil, err
		}
		c.store(key, v, sequence)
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

// Put stores a value that the caller has just read.
func (c *Cache[K, V]) Put(key K, v V) { c.store(key, v, c.sequence.Add(1)) }

func (c *Cache[K, V]) store(key K, v V, sequence uint64) {
	e := cacheEntry[V]{value: v, stored: c.now(), sequence: sequence}
	c.mu.Lock()
	defer c.mu.Unlock()
	old, ok := c.entries[key]
	replace := sequence > old.sequence
	if ok && c.newer != nil {
		replace = !c.newer(old.value, v)
	}
	if replace {
		c.entries[key] = e
	}
	if now := e.stored; now.Sub(c.evicted) >= time.Minute {
		c.evicted = now
		maps.DeleteFunc(c.entries, func(_ K, e cacheEntry[V]) bool { return now.Sub(e.stored) > c.ttl })
	}
}

// Forget makes the next get start a new load.
func (c *Cache[K, V]) Forget(key K) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.flights, key)
	if _, ok := c.entries[key]; ok {
		c.entries[key] = cacheEntry[V]{sequence: c.sequence.Add(1)} // an expired entry that a running load cannot overwrite
	}
}

// Confirm records that the cached value of key was still current at the given local time, if there
// is such a value and current accepts it.
func (c *Cache[K, V]) Confirm(key K, at time.Time, current func(V) bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	e, ok := c.entries[key]
	if ok && at.After(e.stored) && current(e.value) {
		e.stored = at
		c.entries[key] = e
	}
}
