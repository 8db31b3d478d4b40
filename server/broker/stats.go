package broker

import (
	"time"

	"github.com/queuebox/queuebox/storage"
)

const (
	// statsTTL is the minimum time for which a queue's statistics are cached.
	statsTTL = 500 * time.Millisecond
	// countTimeout limits one count. It is long because a queue can have millions of messages.
	countTimeout = 5 * time.Minute
	// A count is cached for countTTLFactor times as long as it took, which limits database load.
	countTTLFactor = 20
	// maxCountTime and maxCountTimePerRow bound the expected duration of a count. Any further time
	// is treated as a database stall and does not extend the caching period.
	maxCountTime, maxCountTimePerRow = 250 * time.Millisecond, 2 * time.Microsecond
	// backgroundCountRows is the queue size from which counts are refreshed in the background.
	backgroundCountRows = 10_000
)

// countLifetime returns how long to cache a count of the given number of rows. See cache.lifetime.
func countLifetime(minTTL time.Duration, rows int64, took time.Duration) (ttl, grace time.Duration) {
	ttl = max(minTTL, countTTLFactor*min(took, maxCountTime+time.Duration(rows)*maxCountTimePerRow))
	if rows < backgroundCountRows {
		return ttl, 0
	}
	return ttl, ttl
}

// newStatsCache returns a cache of statistics by queue id. Messages are counted only on request, so
// queues that nobody asks about cause no database load (D18).
func newStatsCache(store storage.Inspector, now func() time.Time) *cache[int64, storage.QueueStats] {
	c := newCache(now, statsTTL, countTimeout, store.QueueStats)
	c.lifetime = func(st storage.QueueStats, took time.Duration) (ttl, grace time.Duration) {
		return countLifetime(statsTTL, st.Live()+st.Completed+st.Dead, took)
	}
	return c
}
