package broker

import (
	"context"
	"maps"
	"sync"
	"time"

	"github.com/queuebox/queuebox/storage"
)

const (
	// statsTTL is the minimum time for which a queue's statistics are cached.
	statsTTL = 500 * time.Millisecond
	// countTimeout is the timeout for counting one queue, which can have millions of messages.
	countTimeout = 5 * time.Minute
	// countWait is how long a request waits for a queue's messages to be counted before it uses the
	// previous result.
	countWait = time.Second
	// A queue's message count is cached for countTTLFactor times as long as it took to compute.
	// Expensive counts therefore run less often.
	countTTLFactor = 20
	// Counting a queue's messages is expected to take at most maxCountTime plus maxCountTimePerRow
	// for each row. Any further time is attributed to a database stall, and does not lengthen the
	// time for which the count is cached (see countTTLFactor).
	maxCountTime, maxCountTimePerRow = 250 * time.Millisecond, 2 * time.Microsecond
	// largeQueueRows is the number of rows at which a queue is considered large. If a large queue's
	// count expired only recently, requests use it instead of waiting for a new one.
	largeQueueRows = 10_000
	// prefetchInterval is the minimum age of a cached count before prefetch replaces it.
	prefetchInterval = 10 * time.Minute
	// countEviction is the age after which a cached count may be dropped from memory.
	countEviction = time.Hour
)

// countCache caches the result of counting a queue's messages. The cache is in memory, not in the
// database, because an idle replica must not write to the database (D18).
type countCache[V any] struct {
	*env
	// A value is cached for at least minTTL, and for at least rowTTL per row that was read.
	minTTL, rowTTL time.Duration
	// count returns a new value and the number of rows that it read.
	count func(ctx context.Context, queueID int64) (v V, rows int64, err error)
	// zeroOK makes get return the zero value if a queue's first count takes longer than countWait.
	zeroOK bool

	mu      sync.Mutex
	entries map[int64]countEntry[V]
	evicted time.Time
}

type countEntry[V any] struct {
	value   V
	counted time.Time // zero until a count has succeeded
	ttl     time.Duration
	large   bool
	running *runningCount[V]
}

type runningCount[V any] struct {
	began time.Time
	done  chan struct{} // closed after value and err are set
	value V
	err   error
}

func newStatsCache(e *env, store storage.Inspector) *countCache[storage.QueueStats] {
	return &countCache[storage.QueueStats]{env: e, minTTL: statsTTL, count: func(ctx context.Context, id int64) (storage.QueueStats, int64, error) {
		st, err := store.QueueStats(ctx, id)
		return st, st.Live() + st.Completed + st.Dead, err
	}}
}

// get returns a recent count, or the previous count if a new one takes longer than countWait.
func (c *countCache[V]) get(ctx context.Context, id int64) (V, error) {
	e := c.refresh(ctx, id, 0)
	if e.running == nil || e.large && c.now().Sub(e.counted) < 2*e.ttl {
		return e.value, nil
	}
	var timeout <-chan time.Time
	if c.zeroOK || !e.counted.IsZero() {
		timeout = time.After(countWait - c.now().Sub(e.running.began))
	}
	select {
	case <-e.running.done:
		return e.running.value, e.running.err
	case <-timeout:
		return e.value, nil
	case <-ctx.Done():
		return e.value, context.Cause(ctx)
	}
}

// prefetch starts counting a large queue's messages in the background, unless the cached count is
// unexpired or newer than prefetchInterval. A later get can then return the cached result instead
// of waiting for a slow count.
func (c *countCache[V]) prefetch(ctx context.Context, id int64) { c.refresh(ctx, id, prefetchInterval) }

// recent returns the cached values of several queues and refreshes expired ones in the background.
// It waits only if a value is missing or long out of date, and for at most countWait in total. It
// returns the zero value for a queue whose first count is still running.
func (c *countCache[V]) recent(ctx context.Context, ids ...int64) ([]V, error) {
	entries, values := make([]countEntry[V], len(ids)), make([]V, len(ids))
	for i, id := range ids {
		entries[i] = c.refresh(ctx, id, 0)
	}
	wait, cancel := context.WithTimeout(ctx, countWait)
	defer cancel()
	for i := range entries {
		e := &entries[i]
		if values[i] = e.value; e.running == nil || c.now().Sub(e.counted) < 3*e.ttl {
			continue
		}
		select {
		case <-e.running.done:
			if e.running.err != nil {
				return nil, e.running.err
			}
			values[i] = e.running.value
		case <-wait.Done():
		}
	}
	return values, ctx.Err()
}

// last returns a queue's cached value, however old, without refreshing it.
func (c *countCache[V]) last(id int64) V {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.entries[id].value
}

// reload recomputes a queue's cached value and waits until that is done or ctx ends.
func (c *countCache[V]) reload(ctx context.Context, id int64) {
	// If a computation is already in progress, refresh does not start a new one. A computation that
	// began before reload was called may give a stale value, so wait for it and call refresh again.
	for called := c.now(); ctx.Err() == nil; {
		r := c.refresh(ctx, id, ignoreTTL).running
		select {
		case <-r.done:
		case <-ctx.Done():
		}
		if !r.began.Before(called) {
			return
		}
	}
}

// ignoreTTL is the minAge that makes refresh start a count even if the entry has not expired.
const ignoreTTL = -1

// refresh returns a queue's entry. It starts a count if the entry has expired and is older than
// minAge.
func (c *countCache[V]) refresh(ctx context.Context, id int64, minAge time.Duration) countEntry[V] {
	c.mu.Lock()
	defer c.mu.Unlock()
	e, now := c.entries[id], c.now()
	if e.running != nil || minAge != ignoreTTL && now.Sub(e.counted) < max(e.ttl, minAge) {
		return e
	}
	if c.entries == nil {
		c.entries = map[int64]countEntry[V]{}
	}
	if now.Sub(c.evicted) > countEviction {
		c.evicted = now
		maps.DeleteFunc(c.entries, func(_ int64, old countEntry[V]) bool {
			return old.running == nil && now.Sub(old.counted) > countEviction
		})
	}
	e.running = &runningCount[V]{began: now, done: make(chan struct{})}
	c.entries[id] = e
	go c.run(ctx, id, e)
	return e
}

// run performs the count that e.running describes and caches its result.
func (c *countCache[V]) run(ctx context.Context, id int64, e countEntry[V]) {
	r := e.running
	defer func() {
		if p := recover(); p != nil {
			r.err = panicError(p)
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		e.running = nil
		c.entries[id] = e
		close(r.done)
	}()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), countTimeout)
	defer cancel()
	// Several requests may wait for this count, so it outlives the request that started it. Cancel
	// the count when the broker stops.
	defer context.AfterFunc(c.life, cancel)() //nolint:contextcheck // See above.
	var rows int64
	if r.value, rows, r.err = c.count(ctx, id); r.err == nil {
		e.value, e.counted, e.large = r.value, c.now(), rows >= largeQueueRows
		e.ttl = max(c.minTTL, time.Duration(rows)*c.rowTTL, countTTLFactor*countCost(e.counted.Sub(r.began), rows))
	}
}

// countCost returns how long it took to count a queue's messages, capped at a plausible time for
// the number of rows. Slower counts are cached longer, so without the cap a database stall would
// keep a stale count in the cache.
func countCost(took time.Duration, rows int64) time.Duration {
	return min(took, maxCountTime+time.Duration(rows)*maxCountTimePerRow)
}
