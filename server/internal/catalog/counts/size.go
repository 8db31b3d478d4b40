package counts

import (
	"context"
	"errors"
	"maps"
	"time"

	"github.com/queuebox/queuebox/internal/costcache"
	"github.com/queuebox/queuebox/storage"
)

// changes holds this replica's changes to a queue's size. The size is estimated as the cached
// count, plus the messages that this replica has inserted since the count began, minus those that
// it has finished since then (L3).
type changes struct {
	reserved int64 // messages being inserted
	net      int64 // running total of messages inserted minus messages finished
}

func (c *Cache) net(queueID int64) int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	if d := c.changes[queueID]; d != nil {
		return d.net
	}
	return 0
}

// track returns a queue's changes, and starts to record them if necessary. c.mu must be held.
func (c *Cache) track(queueID int64) *changes {
	if c.changes[queueID] == nil {
		c.changes[queueID] = &changes{}
	}
	return c.changes[queueID]
}

// offset returns the size of the queue minus its changes.net. If n is an estimate, it takes the low
// end, so that no limit refuses a message that fits (L3).
func (n *count) offset() int64 { return n.Live() - n.Margin - n.net }

// rows returns the number of messages that n stands for, apart from completed ones.
func (n *count) rows() int64 { return n.Live() + n.Dead }

// offset returns the offset of a recent count.
func (c *Cache) offset(ctx context.Context, queueID int64) (int64, error) {
	n, err := c.recent(ctx, queueID, storage.CountOptions{}, sizeTTL)
	if errors.Is(err, storage.ErrQueueNotFound) {
		err = nil // let the enqueue fail in storage, so that it looks up the queue by name again (I2)
	}
	return n.offset(), err
}

// prompt returns a count without holding up enqueues. It replaces that of a large queue in the
// background, and the less often the longer it took. It waits for any other only briefly. The count
// may be old, and found is false if there is none.
func (c *Cache) prompt(ctx context.Context, queueID int64) (n count, found bool, _ error) {
	n = c.last(queueID)
	if n.ended.IsZero() {
		return n, false, nil
	}

	large := n.rows() >= storage.DefaultCountLimit
	ttl := sizeTTL
	if large {
		ttl = min(max(ttl, surveyPace.After(n.ended.Sub(n.began))), maxSizeTTL)
	}
	age := c.cfg.Now().Sub(n.ended)
	if age < ttl {
		return n, true, nil
	}

	done := c.refresh(ctx, queueID, storage.CountOptions{})
	if large && age < 2*ttl {
		return n, true, nil
	}
	select {
	case r := <-done:
		n, _ = r.Val.(count)
		if errors.Is(r.Err, storage.ErrQueueNotFound) {
			return n, true, nil // as in Cache.offset
		}
		return n, true, r.Err
	case <-time.After(costcache.Wait):
		return n, true, nil
	case <-ctx.Done():
		return n, false, context.Cause(ctx)
	}
}

// Size returns the number of a queue's unfinished messages that counts against its limits.
func (c *Cache) Size(ctx context.Context, queueID int64) (int64, error) {
	offset, err := c.offset(ctx, queueID)
	return offset + c.net(queueID), err
}

// Reserve reserves room for n messages, unless the queue's size and reservations would then exceed
// limit. It returns their previous sum. If it reserved the room, the caller must call Release.
func (c *Cache) Reserve(ctx context.Context, queueID, n, limit int64) (have int64, ok bool, err error) {
	counted, found, err := c.prompt(ctx, queueID)
	if err != nil {
		return 0, false, err
	}
	if found {
		have, ok = c.reserve(queueID, counted.offset(), n, limit)
	}
	// Only a recent count may refuse a message, or report that there is no room for one.
	if ok && (n != 0 || have < limit) {
		return have, true, nil
	}
	offset, err := c.offset(ctx, queueID)
	if err != nil {
		return 0, false, err
	}
	have, ok = c.reserve(queueID, offset, n, limit)
	return have, ok, nil
}

func (c *Cache) reserve(queueID, offset, n, limit int64) (have int64, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	d := c.track(queueID)
	have = max(0, offset+d.net) + d.reserved
	if ok = have+n <= limit; ok {
		d.reserved += n
	}
	return have, ok
}

// Release ends a reservation and records how many of its messages were inserted.
func (c *Cache) Release(queueID, reserved, inserted int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if inserted > 0 || c.changes[queueID] != nil {
		d := c.track(queueID)
		d.reserved -= reserved
		d.net += inserted
	}
}

// Resize adds n to the estimated size of a queue, for a change that had no reservation. It ignores a
// queue that no limit covers.
func (c *Cache) Resize(queueID, n int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if d := c.changes[queueID]; d != nil {
		d.net += n
	}
}

// Tracked returns the ids of the queues whose changes c is tracking.
func (c *Cache) Tracked() map[int64]bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	ids := make(map[int64]bool, len(c.changes))
	for id := range c.changes {
		ids[id] = true
	}
	return ids
}

// Untrack stops tracking the changes of the given queues, except those that have a reservation.
func (c *Cache) Untrack(ids map[int64]bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	maps.DeleteFunc(c.changes, func(id int64, d *changes) bool { return ids[id] && d.reserved == 0 })
}
