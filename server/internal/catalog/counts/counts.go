// Package counts counts the messages of queues for statistics, the max_messages limit, the
// Prometheus gauges and the console. It counts only on demand and keeps the results in memory,
// because an idle replica must not write to the database.
package counts

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"sync"
	"time"

	"golang.org/x/sync/singleflight"

	"github.com/queuebox/queuebox/internal/costcache"
	"github.com/queuebox/queuebox/storage"
)

const (
	// Timeout limits the time to count one queue.
	Timeout = time.Minute
	// statsTTL and sizeTTL are the times for which Stats and Size reuse a count.
	statsTTL, sizeTTL = 500 * time.Millisecond, 3 * time.Second
	// maxSizeTTL limits the time after which Reserve replaces the count of a large queue.
	maxSizeTTL = 30 * time.Second
	// evictAfter is the age after which a count may be dropped from memory.
	evictAfter = 24 * time.Hour
)

// Config configures a Cache. All fields are required.
type Config struct {
	Store storage.Inspector
	// List returns all queues.
	List   func(context.Context) ([]storage.Queue, error)
	Logger *slog.Logger
	Now    func() time.Time
	// Recovered converts a panic to an error.
	Recovered func(any) error
}

// Cache holds the latest counts of each queue.
type Cache struct {
	// Surveyed, if set, is called with all queues as the last step of each survey. Set it before the
	// first survey. Its context ends with the Cache.
	Surveyed func(context.Context, []Queue)
	// Active reports whether a queue has had recent events on any replica. It must not block. Set it
	// before the first survey; by default, no queue is active.
	Active func(queueID int64) bool

	cfg     Config
	life    context.Context //nolint:containedctx // a count is shared, so it ends with the broker and not with its caller
	flights singleflight.Group
	totals  costcache.Cache[Patterns, offsets]
	survey  survey

	mu       sync.Mutex
	latest   map[int64]count
	evicted  time.Time
	changes  map[int64]*changes // only for queues that a limit covers
	reserved map[Patterns]int64
}

// count is the last successful count of a queue, and the result of the last attempt.
type count struct {
	storage.QueueStats

	options      storage.CountOptions
	net          int64     // the value of changes.net when the count began
	began, ended time.Time // zero until a count has succeeded
	tried        time.Time // when the last attempt ended
	failed       bool
}

// New returns an empty Cache. Its running counts are aborted when life ends.
func New(life context.Context, cfg Config) *Cache {
	c := &Cache{
		Active:   func(int64) bool { return false },
		cfg:      cfg,
		life:     life,
		survey:   survey{queues: map[int64]listedQueue{}, listed: cfg.Now()},
		latest:   map[int64]count{},
		changes:  map[int64]*changes{},
		reserved: map[Patterns]int64{},
	}
	c.totals = costcache.Cache[Patterns, offsets]{
		Load:      c.countAll,
		MinTTL:    sizeTTL,
		Now:       cfg.Now,
		Recovered: cfg.Recovered,
	}
	return c
}

// count counts a queue, and makes the result its latest count.
func (c *Cache) count(ctx context.Context, id int64, o storage.CountOptions) (n count, err error) {
	call, cancel := context.WithTimeout(ctx, Timeout)
	defer cancel()
	defer context.AfterFunc(c.life, cancel)() //nolint:contextcheck // See Cache.life.
	n = count{options: o, net: c.net(id), began: c.cfg.Now()}
	n.QueueStats, err = c.cfg.Store.QueueStats(call, id, o)
	n.ended = c.cfg.Now()
	if errors.Is(err, storage.ErrQueueNotFound) {
		c.Forget(id)
	} else if ctx.Err() == nil {
		c.record(id, &n, err)
	}
	return n, err
}

// record stores the result of an attempt to count a queue.
func (c *Cache) record(id int64, n *count, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	kept := c.latest[id]
	if err == nil && !n.began.Before(kept.began) {
		kept = *n
	}
	kept.tried = n.ended
	kept.failed = err != nil
	c.latest[id] = kept
	if n.ended.Sub(c.evicted) > evictAfter {
		c.evicted = n.ended
		maps.DeleteFunc(c.latest, func(_ int64, old count) bool { return n.ended.Sub(old.tried) > evictAfter })
	}
}

func (c *Cache) last(id int64) count {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.latest[id]
}

// recent returns a queue's latest count if it is younger than ttl, and otherwise waits for a new
// one. Concurrent callers share it.
func (c *Cache) recent(ctx context.Context, id int64, o storage.CountOptions, ttl time.Duration) (count, error) {
	n := c.last(id)
	if c.cfg.Now().Sub(n.ended) < ttl && (n.options.Completed || !o.Completed) {
		return n, nil
	}
	select {
	case r := <-c.refresh(ctx, id, o):
		n, _ = r.Val.(count)
		return n, r.Err
	case <-ctx.Done():
		return count{}, context.Cause(ctx)
	}
}

// refresh starts to count a queue, or joins the callers that already wait for such a count.
func (c *Cache) refresh(ctx context.Context, id int64, o storage.CountOptions) <-chan singleflight.Result {
	return c.flights.DoChan(fmt.Sprint(id, o), func() (_ any, err error) {
		defer func() {
			if p := recover(); p != nil {
				err = c.cfg.Recovered(p)
			}
		}()
		return c.count(context.WithoutCancel(ctx), id, o)
	})
}

// Stats returns a count of all of a queue's messages that is at most half a second old.
func (c *Cache) Stats(ctx context.Context, queueID int64) (storage.QueueStats, error) {
	n, err := c.recent(ctx, queueID, storage.CountOptions{Completed: true}, statsTTL)
	return n.QueueStats, err
}
