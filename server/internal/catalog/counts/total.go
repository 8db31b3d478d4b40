package counts

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/queuebox/queuebox/server/auth"
)

const (
	// queueRows is the cost of counting an empty queue, as a number of rows.
	queueRows = 500
	// recountedQueues limits the queues that a refusal counts again. A principal at its quota could
	// otherwise keep the database busy with thousands of counts.
	recountedQueues = 10
)

// Patterns selects queues. It holds patterns of grants, each followed by a NUL.
type Patterns string

// With returns p with one more pattern.
func (p Patterns) With(pattern string) Patterns { return p + Patterns(pattern) + "\x00" }

// Match reports whether p selects the named queue.
func (p Patterns) Match(queue string) bool {
	for pattern := range strings.SplitSeq(string(p), "\x00") {
		if (auth.Grant{Pattern: pattern}).Matches(queue) {
			return true
		}
	}
	return false
}

// offsets maps a queue's id to its size minus its changes.net. Cache.mu guards it.
type offsets map[int64]int64

// countAll counts the selected queues one at a time, so that it uses one database connection.
func (c *Cache) countAll(ctx context.Context, p Patterns) (_ offsets, rows int64, _ error) {
	queues, err := c.cfg.List(ctx)
	if err != nil {
		return nil, 0, err
	}
	all := offsets{}
	for i := range queues {
		if q := &queues[i]; p.Match(q.Name) {
			all[q.ID], err = c.offset(ctx, q.ID)
			if err != nil {
				return nil, 0, err
			}
			n := c.last(q.ID)
			rows += queueRows + n.rows()
		}
	}
	return all, rows, nil
}

// ReserveTotal is like Reserve, for a limit on the sum of the selected queues. If it reserved
// the room, the caller must call ReleaseTotal.
func (c *Cache) ReserveTotal(ctx context.Context, p Patterns, n, limit int64) (have int64, ok bool, err error) {
	counted, err := c.totals.Get(ctx, p, false)
	if err != nil {
		return 0, false, err
	}
	have, ok = c.reserveTotal(counted, p, n, limit)
	if ok {
		return have, true, nil
	}
	// The total of many queues can be minutes old, and other replicas may have made room since.
	for _, id := range c.largest(counted) {
		offset, err := c.offset(ctx, id)
		if err != nil {
			return 0, false, err
		}
		c.mu.Lock()
		counted[id] = offset
		c.mu.Unlock()
	}
	have, ok = c.reserveTotal(counted, p, n, limit)
	return have, ok, nil
}

func (c *Cache) reserveTotal(counted offsets, p Patterns, n, limit int64) (have int64, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	have = c.reserved[p]
	for id, offset := range counted {
		have += max(0, offset+c.track(id).net)
	}
	if ok = n == 0 || have+n <= limit; ok {
		c.reserved[p] += n
	}
	return have, ok
}

// largest returns up to recountedQueues of the counted queues that are not empty, largest first.
func (c *Cache) largest(counted offsets) (ids []int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	size := func(id int64) int64 { return counted[id] + c.track(id).net }
	for id := range counted {
		if size(id) > 0 {
			ids = append(ids, id)
		}
	}
	// The id breaks ties, so that repeated refusals choose the same queues and share their counts.
	slices.SortFunc(ids, func(a, b int64) int { return cmp.Or(cmp.Compare(size(b), size(a)), cmp.Compare(a, b)) })
	return ids[:min(len(ids), recountedQueues)]
}

// ReleaseTotal ends a reservation. The caller must first call Release for each queue in used.
func (c *Cache) ReleaseTotal(p Patterns, n int64, used map[int64]int64) {
	counted := c.totals.Peek(p).Value
	c.mu.Lock()
	defer c.mu.Unlock()
	for id := range used {
		if _, known := counted[id]; !known && counted != nil {
			counted[id] = 0 // the queue is newer than the count
		}
	}
	c.reserved[p] -= n
	if c.reserved[p] == 0 {
		delete(c.reserved, p)
	}
}
