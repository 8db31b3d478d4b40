// Package counts counts the messages of queues for statistics, the max_messages limit, the
// Prometheus gauges and the console. It counts only on demand and keeps the results in memory,
// because an idle replica must not write to the database (D18).
package counts

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"github.com/queuebox/queuebox/internal/costcache"
	"github.com/queuebox/queuebox/storage"
)

const (
	// Timeout limits the time to count one queue, which can have millions of messages.
	Timeout = 5 * time.Minute
	// statsTTL and sizeTTL are the minimum times for which Stats and Size reuse a count.
	statsTTL, sizeTTL = 500 * time.Millisecond, 3 * time.Second
	// prefetchInterval is the minimum age of a count before Prefetch replaces it.
	prefetchInterval = 10 * time.Minute
)

// scopeCount is the number of scopes. A count also serves all narrower scopes.
const scopeCount = storage.CountAll + 1

// Config configures a Cache. All fields except NextPoll are required.
type Config struct {
	Store storage.Inspector
	// List returns all queues.
	List func(context.Context) ([]storage.Queue, error)
	// NextPoll returns the time at which an idle replica next runs its periodic queries, or the zero
	// time if the replica is active.
	NextPoll func() (time.Time, <-chan struct{})
	Logger   *slog.Logger
	Now      func() time.Time
	// Recovered converts a panic to an error.
	Recovered func(any) error
}

// Cache holds the latest counts of each queue.
type Cache struct {
	// Surveyed, if set, is called with all queues as the last step of each survey. Set it before the
	// first survey. Its context ends with the Cache.
	Surveyed func(context.Context, []Queue)

	cfg    Config
	life   context.Context //nolint:containedctx // a count is shared, so it ends with the broker and not with its caller
	scopes [scopeCount]costcache.Cache[int64, count]
	totals costcache.Cache[Patterns, offsets]
	survey survey

	mu       sync.Mutex
	changes  map[int64]*changes // only for queues that a limit covers
	reserved map[Patterns]int64
}

type count struct {
	storage.QueueStats

	net int64 // the value of changes.net when the count began
}

// New returns an empty Cache. Its running counts are aborted when life ends.
func New(life context.Context, cfg Config) *Cache {
	c := &Cache{
		cfg:      cfg,
		life:     life,
		survey:   survey{queues: map[int64]listedQueue{}, listed: cfg.Now()},
		changes:  map[int64]*changes{},
		reserved: map[Patterns]int64{},
	}
	c.totals = costcache.Cache[Patterns, offsets]{
		Load:      c.countAll,
		MinTTL:    sizeTTL,
		Now:       cfg.Now,
		Recovered: cfg.Recovered,
	}
	for s := range scopeCount {
		c.scopes[s].Now = cfg.Now
		c.scopes[s].Recovered = cfg.Recovered
		c.scopes[s].Load = func(ctx context.Context, id int64) (count, int64, error) { return c.count(ctx, s, id) }
	}
	c.scopes[storage.CountUnfinished].MinTTL = sizeTTL
	c.scopes[storage.CountWithDead].Keep = true
	c.scopes[storage.CountAll].MinTTL = statsTTL
	return c
}

func (c *Cache) count(ctx context.Context, s storage.CountScope, id int64) (n count, rows int64, err error) {
	ctx, cancel := context.WithTimeout(ctx, Timeout)
	defer cancel()
	defer context.AfterFunc(c.life, cancel)() //nolint:contextcheck // See Cache.life.
	began := c.cfg.Now()
	n.net = c.net(id)
	n.QueueStats, err = c.cfg.Store.QueueStats(ctx, id, s)
	if s == storage.CountUnfinished && errors.Is(err, storage.ErrQueueNotFound) {
		return n, 0, nil // let the enqueue fail in storage, so that it looks up the queue by name again (I2)
	}
	if err != nil {
		return n, 0, err
	}
	for narrower := range s {
		c.scopes[narrower].Offer(id, n, began)
	}
	// The counts of the messages outside the scope are unspecified.
	rows = n.Live()
	if s >= storage.CountWithDead {
		rows += n.Dead
	}
	if s >= storage.CountAll {
		rows += n.Completed
	}
	return n, rows, nil
}

// Stats returns a recent count of all of a queue's messages, or the previous count if a new one
// takes longer than a second.
func (c *Cache) Stats(ctx context.Context, queueID int64) (storage.QueueStats, error) {
	n, err := c.scopes[storage.CountAll].Get(ctx, queueID, false)
	return n.QueueStats, err
}

// Prefetch occasionally counts a large queue in the background, so that a later call of Stats has a
// previous count to return.
func (c *Cache) Prefetch(ctx context.Context, queueID int64) {
	c.scopes[storage.CountAll].Prefetch(ctx, queueID, prefetchInterval)
}
